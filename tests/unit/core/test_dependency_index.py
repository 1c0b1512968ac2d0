"""Dependent jobs are re-evaluated on every relevant change, and cost nothing on other changes."""

import random
import time

import pytest

from flurm.core import commands as c
from flurm.core.effects import Results
from flurm.core.jobs import dependencies, timers
from flurm.core.jobs.dependencies import MAX_TOTAL_DEPENDENCIES
from flurm.core.jobs.dependents import reevaluate
from flurm.core.jobs.targets import Target, merge_targets
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, Refusal
from flurm.core.snapshot import dump, load
from tests.support.core.world import ALICE, World, parse_job_target
from tests.thorough import thorough_only

JOB_COUNT = 2000
CPU_BUDGET_S = 1.0
"""The CPU time allowed for one operation. Each used to take at least ten times as long."""


def make_world():
    return World(settings=Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, max_array_size=5001))


def measure_cpu_time(action):
    """Call `action` and return (its result, CPU seconds used)."""
    start_s = time.process_time()
    result = action()
    return result, time.process_time() - start_s


def test_job_end_is_fast_with_many_unrelated_dependents():
    world = make_world()
    last = world.submit(hold=True)
    for number in range(JOB_COUNT):
        world.submit(name=f"n{number}", hold=True)
    for number in range(JOB_COUNT):
        world.submit(name=f"n{number}", dependency="singleton")
    _, elapsed_s = measure_cpu_time(lambda: [world.kill(last), world.kill(last + 1)])
    assert elapsed_s < CPU_BUDGET_S / 10
    assert world.job(last + 1 + JOB_COUNT).dependencies == ()
    assert world.job(last + 2 + JOB_COUNT).dependencies != ()


@thorough_only
def test_bulk_cancel_of_jobs_with_dependents_is_fast():
    world = make_world()
    prerequisites = [world.submit(hold=True) for _ in range(JOB_COUNT)]
    dependents = [world.submit(dependency=f"afterany:{job_id}") for job_id in prerequisites]
    targets = tuple(map(Target, prerequisites))
    reply, elapsed_s = measure_cpu_time(
        lambda: world.do(c.KillJobs(now_s=world.now_s, user_id=ALICE, targets=targets, signal=9))
    )
    assert isinstance(reply, Results)
    assert elapsed_s < CPU_BUDGET_S
    assert not any(world.job(job_id).dependencies for job_id in dependents)


def test_cancelling_split_array_with_many_dependents_is_fast():
    world = make_world()
    array = world.submit(hold=True, array="0-300")
    world.update(f"{array}_[0-299]", comment="x")
    dependents = [world.submit(dependency=f"afterany:{array}") for _ in range(300)]
    _, elapsed_s = measure_cpu_time(lambda: world.kill(array))
    assert elapsed_s < CPU_BUDGET_S
    assert not any(world.job(job_id).dependencies for job_id in dependents)


@pytest.mark.parametrize("kind", ["afterok", "afterany", "afternotok", "after"])
def test_task_start_or_end_does_not_rescan_whole_array(kind, monkeypatch):
    world, checked_ids = make_world(), []
    array = world.submit(array="0-39")
    waiting = world.submit(dependency=f"{kind}:{array}")
    original = dependencies._state_for_target
    monkeypatch.setattr(
        dependencies,
        "_state_for_target",
        lambda at, task, *args: checked_ids.append(task.id) or original(at, task, *args),
    )
    for _ in range(3):
        world.schedule()
        world.end(min(world.cluster.active), 0)
    assert world.job(array).is_pending and set(checked_ids) <= {array}
    world.end(min(world.cluster.active), 256)
    assert world.job(waiting).dependencies[0].state == ("failed" if kind == "afterok" else "unfulfilled")


def test_total_dependency_count_is_bounded():
    world = make_world()
    job = world.submit(hold=True)
    world.cluster = world.cluster.with_(
        conditions=MAX_TOTAL_DEPENDENCIES, dependent=world.cluster.dependent.set(1, MAX_TOTAL_DEPENDENCIES)
    )
    assert world.submit_rejected(dependency=f"afterany:{job}") is Refusal.DEPENDENCY
    assert world.submit()


def test_duplicate_targets_are_merged():
    merged = merge_targets(map(parse_job_target, ["5", "7_1", "5", "7_3", "9_2", "9"]))
    assert merged == [Target(5), Target(7, 0b1010), Target(9)]


def apply_random_action(world, rng):
    """Submit, cancel, update, schedule or end a job at random."""
    jobs = [job.id for job in world.cluster.jobs.values()]
    job = rng.choice(jobs) if jobs else 0
    name = rng.choice("ab")
    match rng.randrange(9 if jobs else 2):
        case 0 | 1 | 2:
            kind = rng.choice(("afterany", "afterok", "afternotok", "after", "aftercorr"))
            dependency = rng.choice((f"{kind}:{job}", f"{kind}:{job}_1", f"{kind}:{job}?singleton", "singleton", None))
            array = rng.choice((None, None, "0-3"))
            kill_on_invalid = rng.choice((True, False))
            world.submit(
                name=name, dependency=dependency if job else None, array=array, kill_invalid_dependency=kill_on_invalid
            )
        case 3:
            world.kill(job)
        case 4:
            world.kill(f"{job}_[1-2]")
        case 5:
            world.update(job, name=name)
        case 6:
            world.update(job, priority=rng.choice((0, 0xFFFFFFFF)))
        case 7:
            world.schedule()
        case 8:
            for job_id in [i for i in world.cluster.active if world.state(i) is JobState.RUNNING][:1]:
                world.end(job_id, rng.choice((0, 256)))


@pytest.mark.parametrize("seed", range(40))
def test_incremental_evaluation_matches_full_evaluation(seed):
    world, rng = make_world(), random.Random(seed)
    for _ in range(60):
        world.now_s += 1
        apply_random_action(world, rng)
        if timers.find_due_work(world.cluster, world.now_s).wake:
            world.do(c.WakeJobs(now_s=world.now_s))
        assert not world.cluster.changed_targets
        reevaluated, _ = reevaluate(world.cluster, sorted(world.cluster.dependent), world.now_s)
        assert [i for i in reevaluated.jobs if reevaluated.jobs[i] != world.job(i)] == []
    assert load(dump(world.cluster)) == world.cluster


def start_job_with_dependents(**options):
    """Start a job or array task on a cluster with RequeueExitHold=86.

    Return (world, job ID, IDs of its afternotok, afterok and afterany dependents).
    """
    world = World(settings=Settings(default_memory_per_cpu_mib=100, requeue_exit_hold=(86,)))
    first = world.submit(**options)
    (job,) = world.schedule()
    target = f"{first}_1" if options else first
    return world, job, [world.submit(dependency=f"{kind}:{target}") for kind in ("afternotok", "afterok", "afterany")]


@pytest.mark.parametrize("options", [{}, {"array": "1"}])
def test_special_exit_satisfies_only_afternotok(options):
    world, job, (rescue, *others) = start_job_with_dependents(**options)
    world.end(job, 86 << 8)
    assert world.schedule() == [rescue]
    assert [world.job(job_id).dependencies[0].state for job_id in others] == [dependencies.UNFULFILLED] * 2


@pytest.mark.parametrize("is_special", [True, False])
def test_scontrol_special_exit_satisfies_afternotok_after_epilog(is_special):
    world, job, (rescue, *_) = start_job_with_dependents()
    world.requeue(job, hold=True, special_exit=is_special)
    assert world.schedule() == []
    world.finish_epilogs(job)
    assert world.schedule() == [rescue] * is_special
