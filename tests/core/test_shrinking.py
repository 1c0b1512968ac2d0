"""Running jobs that go on with fewer nodes."""

import pytest

from flurm.bridge.shown.jobs import job_info
from flurm.core import commands as c
from flurm.core.effects import CallSruns, SignalJob, TerminateJob
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.steps import Srun
from protocol.versions import NEWEST
from tests.core.test_steps import Job
from tests.core.world import BOB, ROOT, World, code


def test_a_node_that_is_given_back_takes_other_jobs_once_it_is_clean():
    job = Job(nodes=3)
    other = job.submit()
    job.update(job.id, min_nodes=2)
    assert TerminateJob(job.id, ("n3",)) in job.effects
    assert (job.job(job.id).node_names, job.job(job.id).allocation.held.cpus) == (("n1", "n2"), 4)
    assert job.schedule() == []
    job.do(c.EpilogDone(now_s=job.now_s, job_id=job.id, node="n3"))
    assert (job.schedule(), job.state(job.id)) == ([other], JobState.RUNNING)


def test_a_suspended_job_gives_nodes_back_too_and_goes_on_with_the_rest():
    job = Job(nodes=3)
    job.do(c.SuspendJob(ROOT, Target(job.id), now_s=job.now_s))
    job.update(job.id, min_nodes=2)
    assert (job.state(job.id), job.job(job.id).pause.untold) == (JobState.SUSPENDED, ("n1", "n2"))
    job.do(c.SuspendJob(ROOT, Target(job.id), resumes=True, now_s=job.now_s))
    assert [job.node(name).used.cpus for name in ("n1", "n2", "n3")] == [2, 2, 0]


@pytest.mark.parametrize(
    ("asked", "shown"),
    [
        ({}, 2),
        ({"num_tasks": 6}, 4),
        ({"num_tasks": 3, "cpus_per_task": 2}, 2),
        ({"num_tasks": 3, "exclusive": 0}, 3),
        ({"num_tasks": 12, "overcommit": True}, 12),
    ],
)
def test_it_is_shown_with_the_tasks_that_it_still_has_room_for_and_since_when(asked, shown):
    world = World(nodes=3)
    job_id = world.start(min_nodes=3, **asked)
    world.now_s += 10
    world.update(job_id, min_nodes=2)
    info = job_info(world.cluster, world.job(job_id), NEWEST, 0, str)
    assert (info.num_tasks, info.resize_time) == (shown, world.now_s)
    world.requeue(job_id)
    assert job_info(world.cluster, world.job(job_id), NEWEST, 0, str).resize_time == 0


def test_a_step_loses_its_tasks_on_such_a_node_and_goes_on_with_the_others():
    job = Job(nodes=3)
    wide, narrow = job.step(nodes=3, tasks=3, srun=Srun(port=4002)), job.step(required_nodes="n3")
    job.update(job.id, required_nodes="n[1,3]")
    told = [each for each in job.effects if isinstance(each, SignalJob | CallSruns)]
    assert told == [SignalJob(job.id, ("n2",), 9, step_id=wide.id)]
    job.over(wide, 0, 0)
    job.over(wide, 2, 2)
    assert job.steps.running == (narrow,)


def test_a_step_is_killed_everywhere_if_the_node_cannot_tell_its_srun_of_the_tasks():
    job = Job()
    wide = job.step(nodes=2, tasks=2)
    job.do(c.NodesMissing(now_s=job.now_s, names=("n2",), down=False))
    job.update(job.id, min_nodes=1)
    assert SignalJob(job.id, ("n1", "n2"), 9, step_id=wide.id) in job.effects


def test_a_step_that_is_through_with_such_a_node_notices_nothing():
    job = Job()
    wide = job.step(nodes=2, tasks=2)
    job.over(wide, 1, 1)
    job.update(job.id, min_nodes=1)
    assert not any(isinstance(each, SignalJob) for each in job.effects)
    assert [each.exit_status for each in job.steps.running] == [0]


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
