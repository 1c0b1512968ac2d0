"""The end of a script with which its node says that nothing of the job is left."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import ScheduleSoon, TerminateJob
from flurm.core.records.cluster import Settings
from tests.core.test_steps import Job
from tests.core.world import World


def ended_at_once(world, job_id, status=0):
    return world.do(c.BatchEnded(job_id, "n1", status, nothing_left=True, now_s=world.now_s))


@pytest.mark.parametrize("status", [0, 1 << 8, 9, 7 << 8], ids=["completed", "failed", "killed", "requeued"])
def test_it_is_the_end_and_the_epilog_in_one_and_no_node_is_told(status):
    at_once, in_turn = (World(nodes=1, settings=Settings(requeue_exit=(7,))) for _ in range(2))
    for world in (at_once, in_turn):
        job_id = world.start(digest="script")
        world.submit(dependency=f"afterany:{job_id}")
    assert ended_at_once(at_once, job_id, status) == in_turn.end(job_id, status)
    assert (at_once.cluster.jobs, at_once.cluster.nodes) == (in_turn.cluster.jobs, in_turn.cluster.nodes)
    assert ScheduleSoon() in at_once.effects
    assert not any(isinstance(each, TerminateJob) for each in at_once.effects)


def test_the_node_of_a_job_that_has_had_a_step_is_told_all_the_same():
    job = Job(nodes=1)
    job.over(job.step())
    ended_at_once(job, job.id)
    assert job.job(job.id).is_completing and TerminateJob(job.id, ("n1",)) in job.effects


def test_a_job_that_was_cancelled_meanwhile_waits_for_the_answer_of_its_node():
    world = World(nodes=1)
    world.kill(job_id := world.start())
    ended_at_once(world, job_id)
    assert world.job(job_id).is_completing
