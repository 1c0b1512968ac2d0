"""Tests for aftercorr, where a task waits for the same task ID of another array, as in Slurm 22.05."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs import arrays
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, Reason
from tests.support.core.world import World


def submit_array_pair(first="0-3", second="0-3", **settings):
    """Return (world, ID of a running array, ID of an array that depends on it with aftercorr)."""
    world = World(nodes=1, cpus=8, settings=Settings(default_memory_per_cpu_mib=1, requeue_delay_s=0, **settings))
    upstream = world.submit(array=first)
    world.schedule()
    return world, upstream, world.submit(array=second, dependency=f"aftercorr:{upstream}")


def find_task(world, array, number):
    (record,) = (
        job for job in arrays.sorted_records(world.cluster, array) if arrays.array_task_mask(job) >> number & 1
    )
    return record


def schedule_tasks(world):
    """Run a scheduling cycle and return the array task IDs that it started."""
    return sorted(world.job(i).array.task_id for i in world.schedule())


def finish_task(world, array, number, status=0):
    world.end(find_task(world, array, number).id, status)


def test_task_starts_only_after_counterpart_succeeds():
    world, upstream, array = submit_array_pair()
    assert world.schedule() == []
    finish_task(world, upstream, 2)
    assert schedule_tasks(world) == [2]
    finish_task(world, upstream, 0, 256)
    assert find_task(world, array, 0).reason is Reason.DEPENDENCY_NEVER_SATISFIED
    assert world.schedule() == []
    assert bit_indexes(world.job(array).array.waiting) == [1, 3]
    assert world.job(array).reason is Reason.DEPENDENCY
    for number in (1, 3):
        finish_task(world, upstream, number)
    assert schedule_tasks(world) == [1, 3]


def test_tasks_with_same_outcome_stay_in_one_record():
    world = World()
    upstream = world.submit(array="0-3", hold=True)
    array = world.submit(array="0-3", dependency=f"aftercorr:{upstream}")
    world.kill(upstream)
    assert [job.id for job in arrays.sorted_records(world.cluster, array)] == [array]
    assert world.job(array).reason is Reason.DEPENDENCY_NEVER_SATISFIED


@pytest.mark.parametrize(("status", "runs"), ((0, [2, 3]), (256, [])))
def test_tasks_without_a_counterpart_wait_for_the_whole_array(status, runs):
    world, upstream, _ = submit_array_pair("0-1", "0-3")
    finish_task(world, upstream, 0)
    world.schedule()
    finish_task(world, upstream, 1, status)
    assert [number for number in schedule_tasks(world) if number > 1] == runs


@pytest.mark.parametrize("action", ("submitted", "released", "updated"))
def test_already_finished_counterparts_count_immediately(action):
    world, upstream, _ = submit_array_pair()
    finish_task(world, upstream, 1)
    world.schedule()
    if action == "updated":
        late = world.submit(array="0-3", hold=False, begin_s=world.now_s + 100)
        world.update(late, dependency=f"aftercorr:{upstream}", begin_s=0)
    else:
        late = world.submit(array="0-3", dependency=f"aftercorr:{upstream}", hold=action == "released")
    if action == "released":
        assert len(arrays.sorted_records(world.cluster, late)) == 1
        world.update(late, priority=0xFFFFFFFF)
    assert schedule_tasks(world) == [1]
    assert bit_indexes(world.job(late).array.waiting) == [0, 2, 3]


def test_kill_on_invalid_dependency_cancels_only_affected_task():
    world, upstream, array = submit_array_pair(kill_invalid_dependency=True)
    finish_task(world, upstream, 3, 256)
    assert find_task(world, array, 3).state is JobState.CANCELLED
    assert world.job(array).state is JobState.PENDING


def test_task_waits_for_counterparts_in_both_arrays():
    world, first, _ = submit_array_pair("0-2", "7")
    second = world.submit(array="0-2")
    world.schedule()
    both = world.submit(array="0-2", dependency=f"aftercorr:{first},aftercorr:{second}")
    finish_task(world, first, 0)
    finish_task(world, second, 1)
    assert world.schedule() == []
    finish_task(world, second, 0)
    assert schedule_tasks(world) == [0]
    assert find_task(world, both, 1).reason is Reason.DEPENDENCY


@pytest.mark.old_machine_version
def test_machine_version_1_does_not_split_tasks():
    """In version 1, every task waited for the whole array."""
    world, upstream, array = submit_array_pair()
    world.cluster = world.cluster.with_(machine_version=1)
    finish_task(world, upstream, 1)
    world.do(c.WakeJobs(now_s=world.now_s))
    assert [job.id for job in arrays.sorted_records(world.cluster, array)] == [array]
