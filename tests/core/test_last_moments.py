"""Runs that end from outside: what a script may still ask for, and what its user is told."""

from __future__ import annotations

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.core.jobs import acceptance
from flurm.core.jobs.deadlines import due
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import UNLIMITED
from tests.core.world import ALICE, BOB, ROOT, World, code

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


@pytest.mark.parametrize("asked", [{"time_limit_min": 6}, {"time_limit_min": 30, "time_min_min": 6}, {}])
def test_a_job_that_cannot_end_by_its_deadline_does_not_begin(asked):
    world = World(default_time_min=10)
    job = world.submit(deadline_s=world.now_s + 300, **asked)
    assert world.schedule() == []
    for command in due(world.cluster, world.now_s).commands(world.now_s):
        world.do(command)
    ended = world.job(job)
    assert (ended.state, ended.reason, ended.exit_status) == (JobState.DEADLINE, Reason.DEADLINE, 1 << 8)


@pytest.mark.parametrize(("minutes", "is_refused"), [(15, False), (16, True)])
def test_a_job_that_may_begin_too_late_for_its_deadline_is_refused(minutes, is_refused):
    world = World()
    spec = JobSpec(user_id=ALICE, time_limit_min=minutes, begin_s=world.now_s + 2700, deadline_s=world.now_s + 3600)
    refusal = acceptance.check(world.cluster, c.SubmitJob(spec, strict=True, now_s=world.now_s))
    assert refusal == (Rejected(Refusal.INVALID_TIME_LIMIT) if is_refused else None)


def test_a_job_without_a_limit_has_until_its_deadline():
    world = World()
    job = world.start(partition="long", time_limit_min=UNLIMITED, deadline_s=world.now_s + 300)
    assert world.job(job).time_limit_min == 5


def test_a_job_whose_node_fails_does_not_look_like_a_success():
    world = World()
    job = world.start(requeue=False)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="down", reason="dead"))
    assert (world.state(job), world.job(job).exit_status) == (JobState.NODE_FAIL, 1 << 8)


@pytest.mark.parametrize("is_clean", [False, True])
def test_a_job_that_is_held_for_its_exit_code_is_shown_as_cancelled_once_it_is(is_clean):
    world = World(settings=SITE)
    job = world.start()
    world.do(c.BatchEnded(job, "n1", AGAIN_LATER << 8, nothing_left=is_clean, now_s=world.now_s))
    world.kill(job)
    assert world.state(job) is JobState.CANCELLED and not world.job(job).flags & JobFlag.SPECIAL_EXIT


def test_a_running_job_that_is_released_no_longer_says_that_it_is_held():
    world = World()
    job = world.start()
    world.update(job, priority=0)
    world.update(job, priority=UNLIMITED)
    assert world.job(job).reason is Reason.NONE


def test_who_requeues_what_is_incomplete_leaves_alone_what_waits():
    world = World()
    before = world.job(job := world.submit())
    assert world.requeue(job, incomplete=True, hold=True) == Done()
    assert world.job(job) == before


def test_a_job_that_is_requeued_after_its_end_is_on_no_node():
    world = World()
    world.end(job := world.start())
    world.requeue(job)
    assert world.job(job).node_names == ()


@pytest.mark.parametrize(("version", "status"), [(1, 4 << 8), (2, 0)])
def test_a_job_that_is_released_no_longer_has_the_exit_status_of_its_last_run(version, status):
    world = World()
    world.cluster = world.cluster.with_(machine_version=version)
    job = world.start()
    world.end(job, 4 << 8)
    world.requeue(job, hold=True)
    assert world.job(job).exit_status == 4 << 8
    world.update(job, priority=UNLIMITED)
    world.kill(job)
    assert (world.state(job), world.job(job).exit_status) == (JobState.CANCELLED, status)


def test_the_end_of_a_former_run_does_not_end_the_next_on_a_node_of_the_same_name():
    world = World(nodes=1, settings=SITE)
    job = world.start()
    world.requeue(job)
    world.clean(job)
    assert world.schedule() == [job]
    assert code(world.do(c.BatchEnded(job, "n1", 3 << 8, run=0, now_s=world.now_s))) is Refusal.ALREADY_DONE
    assert world.state(job) is JobState.RUNNING
    world.do(c.BatchEnded(job, "n1", 0, run=1, now_s=world.now_s))
    assert world.state(job) is JobState.COMPLETED
