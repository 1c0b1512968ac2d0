"""Running jobs that go on with fewer nodes."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import SignalJob, TerminateJob
from flurm.core.records.enums import JobState, Refusal
from tests.core.test_steps import Job
from tests.core.world import BOB, code


def test_a_node_that_is_given_back_takes_other_jobs_once_it_is_clean():
    job = Job(nodes=3)
    other = job.submit()
    job.update(job.id, min_nodes=2)
    assert TerminateJob(job.id, ("n3",)) in job.effects
    assert (job.job(job.id).node_names, job.job(job.id).allocation.held.cpus) == (("n1", "n2"), 4)
    assert job.schedule() == []
    job.do(c.EpilogDone(now_s=job.now_s, job_id=job.id, node="n3"))
    assert (job.schedule(), job.state(job.id)) == ([other], JobState.RUNNING)


def test_steps_with_tasks_on_such_a_node_are_killed_and_no_others():
    job = Job(nodes=3)
    wide, narrow = job.step(nodes=3, tasks=3), job.step(required_nodes="n3")
    job.update(job.id, required_nodes="n[1,3]")
    assert [each.step_id for each in job.effects if isinstance(each, SignalJob)] == [wide.id]
    job.over(wide, 0, 0)
    job.over(wide, 2, 2)
    assert job.steps.running == (narrow,)


@pytest.mark.parametrize(
    ("changes", "refusal"),
    [
        ({"min_nodes": 3}, Refusal.NOT_SUPPORTED),
        ({"min_nodes": 0}, Refusal.INVALID_NODE_COUNT),
        ({"required_nodes": "n2"}, Refusal.INVALID_NODE_NAME),
        ({"required_nodes": "n[1,9]"}, Refusal.INVALID_NODE_NAME),
        ({"required_nodes": "n["}, Refusal.INVALID_NODE_NAME),
        ({"min_nodes": 1, "features": "x"}, Refusal.JOB_NOT_PENDING),
    ],
)
def test_a_job_keeps_its_nodes_where_an_update_is_refused(changes, refusal):
    job = Job()
    assert code(job.update(job.id, **changes)) is refusal
    assert job.job(job.id).node_names == ("n1", "n2")


def test_nobody_makes_anothers_job_smaller():
    job = Job()
    assert code(job.update(job.id, BOB, min_nodes=1)) is Refusal.USER_ID_MISSING


@pytest.mark.parametrize(("lost", "state"), [("n2", JobState.RUNNING), ("n1", JobState.PENDING)])
def test_with_no_kill_a_job_outlives_any_node_but_that_of_its_script(lost, state):
    job = Job(kill_on_node_fail=False)
    job.do(c.NodesMissing(now_s=job.now_s, names=(lost,), down=True))
    assert (job.state(job.id), job.node(lost).jobs, job.node(lost).lost) == (state, (), (job.id,))


def test_a_step_ends_with_a_node_that_its_job_outlives_unless_it_has_no_kill_too():
    job = Job(kill_on_node_fail=False)
    plain, _ = (job.step(nodes=2, tasks=2, overlap=True, outlives_nodes=flag) for flag in (False, True))
    job.do(c.NodesMissing(now_s=job.now_s, names=("n2",), down=True))
    assert [each.step_id for each in job.effects if isinstance(each, SignalJob)] == [plain.id]
