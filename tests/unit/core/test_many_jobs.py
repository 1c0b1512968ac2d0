"""Bulk operations on jobs have bounded cost and give the same result as individual operations."""

import random
import subprocess
import sys
from functools import reduce
from itertools import product

import pytest
from immutables import Map

from flurm.core import commands
from flurm.core.jobs import arrays, dependencies, timers
from flurm.core.jobs.targets import Target
from flurm.core.records import array_index, singleton_index
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import MailType
from flurm.core.records.jobs import Dependency, Job, JobSpec
from flurm.core.records.tables import put_job, put_new_jobs, remove_job, remove_jobs
from flurm.core.snapshot import dump, load
from flurm.sched import results
from flurm.sched.plan import plan
from flurm.sched.priority import decay
from flurm.sched.queue import queue_order
from tests.support.call_count import count_calls
from tests.support.core.world import World

MIN_JOB_AGE_S = Settings().min_job_age_s


def world_with_finished_jobs(job_count):
    world = World()
    for _ in range(job_count):
        world.kill(world.submit())
    return world


def busy_world():
    world = World(cpus=4)
    for name in ("a", "a", "b"):
        world.submit(name=name, array="0-4")
        world.submit(name=name, comment="x" * 20_000)
        world.submit(name=name, dependency="singleton")
    started = world.schedule()
    for job_id in started[:3]:
        world.end(job_id)
    for job_id in (started[3], 2, 5, 7):
        world.kill(job_id)
    return world


@pytest.mark.parametrize("seed", range(5))
def test_bulk_removal_equals_individual_removal(seed):
    cluster = busy_world().cluster
    jobs = random.Random(seed).sample(sorted(cluster.jobs.values(), key=lambda job: job.id), len(cluster.jobs) - seed)
    assert remove_jobs(cluster, jobs) == reduce(remove_job, jobs, cluster)


def test_bulk_insert_equals_individual_insert():
    cluster = busy_world().cluster
    jobs = [cluster.jobs[job_id] for job_id in sorted(cluster.jobs)]
    empty = reduce(remove_job, jobs, cluster)
    for existing in (0, 2, 8):
        partly_filled = reduce(put_job, jobs[:existing], empty)
        assert put_new_jobs(partly_filled, jobs[existing:]) == reduce(put_job, jobs[existing:], partly_filled).with_(
            changed_targets=partly_filled.changed_targets
        )


def test_purge_ignores_duplicate_ids():
    world = world_with_finished_jobs(2)
    world.do(commands.PurgeJobs(now_s=world.now_s, ids=(1, 1, 7)))
    assert list(world.cluster.jobs) == [2]
    assert load(dump(world.cluster)) == world.cluster


def test_running_task_count_is_correct_for_small_and_large_arrays():
    world = World(cpus=2)
    array = world.submit(array="0-9%3")
    world.submit()
    for job_id in world.schedule()[1:3]:
        assert arrays.count_running_tasks(world.cluster, array) == len(world.cluster.active) - 1
        world.end(job_id)
    assert len(world.cluster.arrays[array]) > len(world.cluster.active)
    assert arrays.count_running_tasks(world.cluster, array) == 1


@pytest.mark.parametrize("seed", range(3))
def test_array_index_matches_job_records(seed, monkeypatch):
    monkeypatch.setattr(array_index, "_WORD_BITS", 4)
    rng, world = random.Random(seed), World(cpus=2)
    array = world.submit(array="0-11")
    for _ in range(40):
        target = Target(array, rng.getrandbits(12) & rng.getrandbits(12) & rng.getrandbits(12))
        if (step := rng.randrange(8)) < 2:
            world.schedule()
        elif step < 4:
            world.do((commands.KillJob, commands.RequeueJob)[step % 2](0, target, now_s=world.now_s))
        for job in world.cluster.active_jobs()[: 2 * (step >= 4)]:
            ended = commands.BatchEnded(job.id, job.batch_host, 256 * (step == 7), now_s=world.now_s)
            world.do(commands.EpilogDone(job.id, job.batch_host, now_s=world.now_s) if job.completing else ended)
        cluster = world.cluster
        assert cluster.arrays == load(dump(cluster)).arrays
        assert arrays.count_running_tasks(cluster, array) == len(cluster.active)
        matching = [job for job in arrays.sorted_records(cluster, array) if arrays.array_task_mask(job) & target.tasks]
        assert arrays.resolve_target(cluster, target) == matching
        records = *cluster.jobs.values(), *arrays.cancelled_placeholder(cluster, array)
        for kind, task in product(("after", "afterany", "afterok", "afternotok"), (None, rng.randrange(13))):
            condition = Dependency(kind, array, task, whole_array=task is None)
            targeted = [job for job in records if task is None or arrays.array_task_mask(job) >> task & 1]
            expected = {dependencies._state_for_target(cluster, job, condition, world.now_s) for job in targeted}
            actual = dependencies.DependencyEvaluator(cluster, world.now_s).target_states(condition)
            assert actual == expected or (kind == "after" and dependencies.UNFULFILLED in actual & expected)


@pytest.mark.parametrize("kind", ["afterok:{}", "afterany:{}_199", "aftercorr:{}", "after:{}"])
def test_task_cost_is_independent_of_finished_task_count(kind):
    world = World(nodes=1, cpus=1, settings=Settings(mail_program="/bin/mail"))
    array = world.submit(array="0-199%5", mail_type=int(MailType.BEGIN | MailType.END), mail_user="alice")
    world.submit(array="190-199", dependency=kind.format(array))

    def run_one_task():
        world.end(*world.schedule())

    run_one_task(), run_one_task()
    early = count_calls(run_one_task)
    for _ in range(60):
        run_one_task()
    assert count_calls(run_one_task) < early + 50


def test_task_lookup_cost_is_independent_of_record_count():
    def measure_calls(tasks):
        world = World()
        array = world.submit(array="0-99")
        world.update(f"{array}_[0-{tasks}]", priority=0)
        task = Dependency("afterok", array, 1)
        return count_calls(
            lambda: (world.kill(f"{array}_1"), dependencies.DependencyEvaluator(world.cluster, 0).targets(task))
        )

    assert measure_calls(60) < measure_calls(5) + 20


def test_dependency_count_and_timer_index_are_maintained_incrementally():
    world = World()
    first = world.submit()
    delayed = world.submit(dependency=f"after:{first}+1")
    others = [world.submit(dependency=f"afterok:{first},afterany:{delayed}") for _ in range(3)]
    assert (list(world.cluster.timed), world.cluster.conditions) == ([delayed], 7)
    world.kill(others[0])
    assert world.cluster.conditions == sum(world.cluster.dependent.values())
    assert remove_job(world.cluster, world.job(others[1])).conditions == world.cluster.conditions - 2
    assert load(dump(world.cluster)) == world.cluster


def test_purge_runs_in_consecutive_bounded_batches(monkeypatch):
    monkeypatch.setattr(timers, "MAX_PURGE_BATCH", 4)
    monkeypatch.setattr(timers, "PURGE_SCAN_JOBS_PER_S", 1)
    world, purged_s, batch_sizes = world_with_finished_jobs(10), 0, []
    for now_s in range(world.now_s + MIN_JOB_AGE_S, world.now_s + MIN_JOB_AGE_S + 3):
        due_actions = timers.find_due_work(world.cluster, now_s, purged_s)
        world.do(*due_actions.commands(now_s))
        purged_s = due_actions.last_purge_scan_s
        batch_sizes.append(len(due_actions.purgeable))
    assert (batch_sizes, len(world.cluster.jobs)) == ([4, 4, 2], 0)


def test_purge_interval_grows_with_finished_job_count(monkeypatch):
    monkeypatch.setattr(timers, "PURGE_SCAN_JOBS_PER_S", 2)
    world = world_with_finished_jobs(10)
    scanned_s = world.now_s + MIN_JOB_AGE_S - 1
    assert timers.find_due_work(world.cluster, scanned_s).last_purge_scan_s == scanned_s
    assert [len(timers.find_due_work(world.cluster, scanned_s + s, scanned_s).purgeable) for s in (4, 5)] == [0, 10]


def test_tick_checks_warning_only_for_jobs_with_a_signal(monkeypatch):
    world, checked_ids = World(cpus=10), []
    for _ in range(18):
        world.submit(time_limit_min=60)
    short, warned = world.submit(time_limit_min=1), world.submit(time_limit_min=60, warn_signal=10, warn_time_s=3540)
    world.schedule()
    monkeypatch.setattr(timers.warning_signal, "is_due", lambda _, job, now_s: checked_ids.append(job.id))
    assert timers.find_due_work(world.cluster, world.now_s + 60).timed_out == (short,)
    assert checked_ids == [warned]


def test_truncated_plans_converge_to_full_plan(monkeypatch):
    full, truncated = World(cpus=3), World(cpus=3)
    for world in (full, truncated):
        for _ in range(11):
            world.submit()
    full.schedule()
    monkeypatch.setattr(results, "MAX_JOBS_PER_PLAN", 2)
    for _ in range(4):
        partial_plan = plan(
            truncated.cluster, queue_order(truncated.cluster, truncated.now_s), truncated.now_s
        ).bounded()
        assert max(len(partial_plan.starts), len(partial_plan.outlooks)) <= 2
        truncated.do(partial_plan.command(truncated.cluster, truncated.now_s))
    assert truncated.cluster.jobs == full.cluster.jobs


def test_next_priority_batch_is_found_without_full_scan(monkeypatch):
    class NonIterableSet(set):
        __iter__ = None

    monkeypatch.setattr(decay, "BATCH_SIZE", 3)
    assert decay._next_batch(10, NonIterableSet(range(0, 100, 2)), {13}) == ([12, 13, 14], False)
    assert decay._next_batch(10, {1, 11, 500, 70_000, 80_000}, ()) == ([11, 500, 70_000], False)
    assert decay._next_batch(500, {1, 11, 500, 70_000, 80_000}, ()) == ([70_000, 80_000], True)
    monkeypatch.setattr(decay, "MAX_IDS_TRIED", 20)
    assert decay._next_batch(10, NonIterableSet(range(0, 1000, 9)), ()) == ([18, 27], False)


def test_singleton_index_handles_any_ids_in_any_order():
    rng, names, present = random.Random(1), Map(), []
    jobs = [Job(job_id, JobSpec()) for job_id in (1, 2, 255, 256, 257, 70_000, 0x03FF0000)]
    for job in rng.choices(jobs, k=300):
        names = singleton_index.update_job(names, *((job, None) if job in present else (None, job)))
        (present.remove if job in present else present.append)(job)
        assert sorted(singleton_index.job_ids_for(names, (0, ""))) == sorted(member.id for member in present)
        assert names == singleton_index.add_jobs(Map(), present)


@pytest.mark.parametrize(("threshold_s", "is_frozen"), [(-1, True), (1000, False)])
def test_gc_freezes_objects_after_slow_collection(threshold_s, is_frozen):
    program = f"""
import gc
from flurm.util import gc_tuning
gc_tuning.SLOW_COLLECTION_S = {threshold_s}
gc_tuning.tune_gc()
kept = []
gc.collect()
print(not any(each is kept for each in gc.get_objects()))
"""
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert output.strip() == str(is_frozen)


def test_gc_does_not_track_map_nodes_and_maps_are_still_freed():
    program = """
import gc, weakref
from immutables import Map
from flurm.util import gc_tuning

class Thing:
    pass

def seen():
    gc.collect()
    return len(gc.get_objects())

gc_tuning.untrack_map_nodes()
thing, ring, before = Thing(), Thing(), seen()
table, ring.itself = Map(dict.fromkeys(range(5000), thing)), ring
left = weakref.ref(thing), weakref.ref(ring)
del thing, ring
assert seen() < before + 50 and left[0]() is table[4999] and left[1]() is None
del table
assert left[0]() is None
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
