"""Tests for batch completions in which the node also reports that nothing is left to clean up."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import ScheduleSoon, TerminateJob
from flurm.core.records.cluster import Settings
from tests.support.core.running_job import RunningJob
from tests.support.core.world import World


def complete_fast(world, job_id, status=0):
    """End a batch script and report that its node needs no cleanup."""
    return world.do(c.BatchEnded(job_id, "n1", status, is_cleaned_up=True, now_s=world.now_s))


@pytest.mark.parametrize("status", [0, 1 << 8, 9, 7 << 8], ids=["completed", "failed", "killed", "requeued"])
def test_fast_completion_equals_end_plus_epilog_without_terminate(status):
    fast, normal = (World(nodes=1, settings=Settings(requeue_exit=(7,))) for _ in range(2))
    for world in (fast, normal):
        job_id = world.start(digest="script")
        world.submit(dependency=f"afterany:{job_id}")
    assert complete_fast(fast, job_id, status) == normal.end(job_id, status)
    assert (fast.cluster.jobs, fast.cluster.nodes) == (normal.cluster.jobs, normal.cluster.nodes)
    assert ScheduleSoon() in fast.effects
    assert not any(isinstance(effect, TerminateJob) for effect in fast.effects)


def test_job_that_ran_a_step_is_still_terminated():
    job = RunningJob(nodes=1)
    job.end_step(job.step())
    complete_fast(job, job.id)
    assert job.job(job.id).is_completing and TerminateJob(job.id, ("n1",)) in job.effects


def test_cancelled_job_stays_completing_until_node_responds():
    world = World(nodes=1)
    world.kill(job_id := world.start())
    complete_fast(world, job_id)
    assert world.job(job_id).is_completing
