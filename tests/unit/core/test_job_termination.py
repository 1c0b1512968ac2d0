"""Tests for requeueing and the reported status of jobs ended by a limit, cancellation or node failure."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.core.jobs import validation
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.versions import NEWEST_VERSION
from tests.support.core.world import ALICE, BOB, ROOT, World, rejection_code

REQUEUE_CODE, REQUEUE_HOLD_CODE = 85, 86
SETTINGS = Settings(
    default_memory_per_cpu_mib=100,
    requeue_delay_s=0,
    requeue_exit=(REQUEUE_CODE,),
    requeue_exit_hold=(REQUEUE_HOLD_CODE,),
)


def start_and_time_out(world: World, **options: object) -> int:
    """Start a job, let it reach its time limit and return its ID."""
    job = world.start(time_limit_min=1, **options)
    world.now_s += 60
    world.do(c.ExpireJobs(now_s=world.now_s, ids=(job,)))
    return job


def test_a_script_may_requeue_its_job_when_it_gets_sigterm():
    world = World()
    job = start_and_time_out(world, min_nodes=2)
    dependent = world.submit(dependency=f"afterok:{job}")
    assert rejection_code(world.requeue(job, user=BOB)) is Refusal.ACCESS_DENIED
    assert world.requeue(job) == Done()
    assert rejection_code(world.requeue(job)) is Refusal.JOB_PENDING
    assert world.schedule() == []
    world.do(c.BatchEnded(now_s=world.now_s, job_id=job, node="n1", exit_status=0))
    world.finish_epilogs(job)
    assert world.schedule() == [job]
    world.end(job)
    assert world.schedule() == [dependent]


@pytest.mark.old_machine_version
def test_machine_version_1_rejects_requeue_after_timeout():
    world = World(settings=SETTINGS, begin=Cluster())
    job = start_and_time_out(world)
    assert rejection_code(world.requeue(job)) is Refusal.TRANSITION_STATE_NO_UPDATE
    world.end(job, REQUEUE_CODE << 8)
    assert world.state(job) is JobState.TIMEOUT


@pytest.mark.parametrize(
    ("exit_code", "state", "flags"),
    [
        (REQUEUE_CODE, JobState.PENDING, 0),
        (REQUEUE_HOLD_CODE, JobState.PENDING, JobFlag.SPECIAL_EXIT),
        (1, JobState.TIMEOUT, 0),
    ],
)
def test_requeue_exit_applies_after_timeout(exit_code, state, flags):
    world = World(settings=SETTINGS)
    job = start_and_time_out(world)
    world.end(job, exit_code << 8)
    assert (world.state(job), world.job(job).flags) == (state, flags)
    assert world.schedule() == ([job] if exit_code == REQUEUE_CODE else [])


def test_requeue_exit_does_not_apply_to_cancelled_job():
    world = World(settings=SETTINGS)
    job = world.start()
    world.kill(job)
    world.end(job, REQUEUE_CODE << 8)
    assert world.state(job) is JobState.CANCELLED


@pytest.mark.parametrize("options", [{"time_limit_min": 6}, {"time_limit_min": 30, "time_min_min": 6}, {}])
def test_job_that_would_miss_deadline_does_not_start(options):
    world = World(default_time_min=10)
    job = world.submit(deadline_s=world.now_s + 300, **options)
    assert world.schedule() == []
    for command in find_due_work(world.cluster, world.now_s).commands(world.now_s):
        world.do(command)
    ended = world.job(job)
    assert (ended.state, ended.reason, ended.exit_status) == (JobState.DEADLINE, Reason.DEADLINE, 1 << 8)


@pytest.mark.parametrize(("minutes", "is_rejected"), [(15, False), (16, True)])
def test_begin_time_too_late_for_deadline_is_rejected(minutes, is_rejected):
    world = World()
    spec = JobSpec(user_id=ALICE, time_limit_min=minutes, begin_s=world.now_s + 2700, deadline_s=world.now_s + 3600)
    rejection = validation.validate_submission(world.cluster, c.SubmitJob(spec, strict=True, now_s=world.now_s))
    assert rejection == (Rejected(Refusal.INVALID_TIME_LIMIT) if is_rejected else None)


def test_deadline_caps_unlimited_time_limit():
    world = World()
    job = world.start(partition="long", time_limit_min=UNLIMITED, deadline_s=world.now_s + 300)
    assert world.job(job).time_limit_min == 5


def test_node_failure_sets_nonzero_exit_status():
    world = World()
    job = world.start(requeue=False)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="down", reason="dead"))
    assert (world.state(job), world.job(job).exit_status) == (JobState.NODE_FAIL, 1 << 8)


@pytest.mark.parametrize("is_clean", [False, True])
def test_cancel_clears_special_exit_flag(is_clean):
    world = World(settings=SETTINGS)
    job = world.start()
    world.do(c.BatchEnded(job, "n1", REQUEUE_HOLD_CODE << 8, is_cleaned_up=is_clean, now_s=world.now_s))
    world.kill(job)
    assert world.state(job) is JobState.CANCELLED and not world.job(job).flags & JobFlag.SPECIAL_EXIT


def test_releasing_running_job_clears_hold_reason():
    world = World()
    job = world.start()
    world.update(job, priority=0)
    world.update(job, priority=UNLIMITED)
    assert world.job(job).reason is Reason.NONE


def test_requeue_incomplete_ignores_pending_job():
    world = World()
    before = world.job(job := world.submit())
    assert world.requeue(job, incomplete=True, hold=True) == Done()
    assert world.job(job) == before


def test_requeueing_finished_job_clears_node_list():
    world = World()
    world.end(job := world.start())
    world.requeue(job)
    assert world.job(job).node_names == ()


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "status"), [(1, 4 << 8), (NEWEST_VERSION, 0)])
def test_release_clears_previous_exit_status(version, status):
    world = World()
    world.cluster = world.cluster.with_(machine_version=version)
    job = world.start()
    world.end(job, 4 << 8)
    world.requeue(job, hold=True)
    assert world.job(job).exit_status == 4 << 8
    world.update(job, priority=UNLIMITED)
    world.kill(job)
    assert (world.state(job), world.job(job).exit_status) == (JobState.CANCELLED, status)


def test_completion_of_earlier_run_on_same_node_is_rejected():
    world = World(nodes=1, settings=SETTINGS)
    job = world.start()
    world.requeue(job)
    world.finish_epilogs(job)
    assert world.schedule() == [job]
    assert rejection_code(world.do(c.BatchEnded(job, "n1", 3 << 8, run=0, now_s=world.now_s))) is Refusal.ALREADY_DONE
    assert world.state(job) is JobState.RUNNING
    world.do(c.BatchEnded(job, "n1", 0, run=1, now_s=world.now_s))
    assert world.state(job) is JobState.COMPLETED
