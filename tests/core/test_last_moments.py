"""Runs that end from outside: what a script may still ask for, and what its user is told."""

from __future__ import annotations

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobFlag, JobState, Refusal
from tests.core.world import BOB, World, code

AGAIN, AGAIN_LATER = 85, 86
SITE = Settings(
    default_memory_per_cpu_mib=100, requeue_delay_s=0, requeue_exit=(AGAIN,), requeue_exit_hold=(AGAIN_LATER,)
)


def timed_out(world: World, **asked: object) -> int:
    job = world.start(time_limit_min=1, **asked)
    world.now_s += 60
    world.do(c.ExpireJobs(now_s=world.now_s, ids=(job,)))
    return job


def test_a_script_may_requeue_its_job_when_it_gets_sigterm():
    world = World()
    job = timed_out(world, min_nodes=2)
    follower = world.submit(dependency=f"afterok:{job}")
    assert code(world.requeue(job, user=BOB)) is Refusal.ACCESS_DENIED
    assert world.requeue(job) == Done()
    assert code(world.requeue(job)) is Refusal.JOB_PENDING
    assert world.schedule() == []
    world.do(c.BatchEnded(now_s=world.now_s, job_id=job, node="n1", exit_status=0))
    world.clean(job)
    assert world.schedule() == [job]
    world.end(job)
    assert world.schedule() == [follower]


def test_in_a_log_of_the_first_release_that_stays_refused():
    world = World(settings=SITE, begin=Cluster())
    job = timed_out(world)
    assert code(world.requeue(job)) is Refusal.TRANSITION_STATE_NO_UPDATE
    world.end(job, AGAIN << 8)
    assert world.state(job) is JobState.TIMEOUT


@pytest.mark.parametrize(
    ("exit_code", "state", "flags"),
    [(AGAIN, JobState.PENDING, 0), (AGAIN_LATER, JobState.PENDING, JobFlag.SPECIAL_EXIT), (1, JobState.TIMEOUT, 0)],
)
def test_the_exit_code_counts_after_the_time_is_up(exit_code, state, flags):
    world = World(settings=SITE)
    job = timed_out(world)
    world.end(job, exit_code << 8)
    assert (world.state(job), world.job(job).flags) == (state, flags)
    assert world.schedule() == ([job] if exit_code == AGAIN else [])


def test_no_exit_code_brings_back_a_job_that_was_cancelled():
    world = World(settings=SITE)
    job = world.start()
    world.kill(job)
    world.end(job, AGAIN << 8)
    assert world.state(job) is JobState.CANCELLED
