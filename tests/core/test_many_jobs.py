"""What is done at once to very many jobs has bounds, and comes to the same as one by one."""

from __future__ import annotations

import gc
import random
import subprocess
import sys
from functools import reduce
from itertools import count, product

import pytest
from immutables import Map

from flurm.core import commands
from flurm.core.around.mail import MailType
from flurm.core.jobs import arrays, deadlines, dependencies
from flurm.core.jobs.targets import Target
from flurm.core.records import members, namesakes
from flurm.core.records.cluster import Settings
from flurm.core.records.jobs import Dependency, Job, JobSpec
from flurm.core.records.tables import drop, drop_all, put, put_all
from flurm.core.snapshot import dump, load
from flurm.sched import reckoning, verdict
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from tests.core.world import World

AGE_S = Settings().min_job_age_s


def with_ended(jobs):
    world = World()
    for _ in range(jobs):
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
def test_forgetting_many_is_forgetting_each(seed):
    cluster = busy_world().cluster
    jobs = random.Random(seed).sample(sorted(cluster.jobs.values(), key=lambda job: job.id), len(cluster.jobs) - seed)
    assert drop_all(cluster, jobs) == reduce(drop, jobs, cluster)


def test_storing_many_is_storing_each():
    cluster = busy_world().cluster
    jobs = [cluster.jobs[job_id] for job_id in sorted(cluster.jobs)]
    empty = reduce(drop, jobs, cluster)
    for known in (0, 2, 8):
        some = reduce(put, jobs[:known], empty)
        assert put_all(some, jobs[known:]) == reduce(put, jobs[known:], some).with_(stirred=some.stirred)


def test_a_job_that_is_named_twice_is_forgotten_once():
    world = with_ended(2)
    world.do(commands.PurgeJobs(now_s=world.now_s, ids=(1, 1, 7)))
    assert list(world.cluster.jobs) == [2]
    assert load(dump(world.cluster)) == world.cluster


def test_the_running_tasks_of_an_array_are_counted_alike_among_few_jobs_and_many():
    world = World(cpus=2)
    array = world.submit(array="0-9%3")
    world.submit()
    for job_id in world.schedule()[1:3]:
        assert arrays.running_tasks(world.cluster, array) == len(world.cluster.active) - 1
        world.end(job_id)
    assert len(world.cluster.arrays[array]) > len(world.cluster.active)
    assert arrays.running_tasks(world.cluster, array) == 1


@pytest.mark.parametrize("seed", range(3))
def test_what_is_known_of_an_array_as_a_whole_is_what_its_records_say(seed, monkeypatch):
    monkeypatch.setattr(members, "_WORD", 4)
    chance, world = random.Random(seed), World(cpus=2)
    array = world.submit(array="0-11")
    for _ in range(40):
        some = Target(array, chance.getrandbits(12) & chance.getrandbits(12) & chance.getrandbits(12))
        if (step := chance.randrange(8)) < 2:
            world.schedule()
        elif step < 4:
            world.do((commands.KillJob, commands.RequeueJob)[step % 2](0, some, now_s=world.now_s))
        for job in world.cluster.active_jobs()[: 2 * (step >= 4)]:
            ended = commands.BatchEnded(job.id, job.batch_host, 256 * (step == 7), now_s=world.now_s)
            world.do(commands.EpilogDone(job.id, job.batch_host, now_s=world.now_s) if job.completing else ended)
        cluster = world.cluster
        assert cluster.arrays == load(dump(cluster)).arrays
        assert arrays.running_tasks(cluster, array) == len(cluster.active)
        having = [job for job in arrays.records_of(cluster, array) if arrays.tasks_of(job) & some.tasks]
        assert arrays.records_named(cluster, some) == having
        records = *cluster.jobs.values(), *arrays.cancelled_of(cluster, array)
        for kind, task in product(("after", "afterany", "afterok", "afternotok"), (None, chance.randrange(13))):
            condition = Dependency(kind, array, task, whole_array=task is None)
            meant = [job for job in records if task is None or arrays.tasks_of(job) >> task & 1]
            each = {dependencies._one(cluster, job, condition, world.now_s) for job in meant}
            found = dependencies.Look(cluster, world.now_s).verdicts(condition)
            assert found == each or (kind == "after" and dependencies.UNFULFILLED in found & each)


def calls_of(work):
    """How many functions it calls, those in C too. The collector would add what finalizes other tests' remains."""
    calls, before = count(), sys.getprofile()
    gc.disable()
    sys.setprofile(lambda *_: next(calls))
    try:
        work()
    finally:
        sys.setprofile(before)
        gc.enable()
    return next(calls)


@pytest.mark.parametrize("kind", ["afterok:{}", "afterany:{}_199", "aftercorr:{}", "after:{}"])
def test_a_task_costs_the_same_however_many_have_ended_before_it(kind):
    world = World(nodes=1, cpus=1, settings=Settings(mail_program="/bin/mail"))
    array = world.submit(array="0-199%5", mail_type=int(MailType.BEGIN | MailType.END), mail_user="alice")
    world.submit(array="190-199", dependency=kind.format(array))

    def a_task():
        world.end(*world.schedule())

    a_task(), a_task()
    early = calls_of(a_task)
    for _ in range(60):
        a_task()
    assert calls_of(a_task) < early + 50


def test_naming_a_task_costs_the_same_however_many_have_a_record():
    def calls(tasks):
        world = World()
        array = world.submit(array="0-99")
        world.update(f"{array}_[0-{tasks}]", priority=0)
        task = Dependency("afterok", array, 1)
        return calls_of(lambda: (world.kill(f"{array}_1"), dependencies.Look(world.cluster, 0).targets(task)))

    assert calls(60) < calls(5) + 20


def test_jobs_that_wait_for_others_cost_the_clock_and_further_submissions_nothing():
    world = World()
    first = world.submit()
    delayed = world.submit(dependency=f"after:{first}+1")
    others = [world.submit(dependency=f"afterok:{first},afterany:{delayed}") for _ in range(3)]
    assert (list(world.cluster.timed), world.cluster.conditions) == ([delayed], 7)
    world.kill(others[0])
    assert world.cluster.conditions == sum(world.cluster.dependent.values())
    assert drop(world.cluster, world.job(others[1])).conditions == world.cluster.conditions - 2
    assert load(dump(world.cluster)) == world.cluster


def test_so_many_are_purged_at_once_and_the_next_without_delay(monkeypatch):
    monkeypatch.setattr(deadlines, "MOST_PURGED", 4)
    monkeypatch.setattr(deadlines, "LOOKED_AT", 1)
    world, purged_s, lots = with_ended(10), 0, []
    for now_s in range(world.now_s + AGE_S, world.now_s + AGE_S + 3):
        found = deadlines.due(world.cluster, now_s, purged_s)
        world.do(*found.commands(now_s))
        purged_s = found.purged_s
        lots.append(len(found.purgeable))
    assert (lots, len(world.cluster.jobs)) == ([4, 4, 2], 0)


def test_many_jobs_that_have_ended_are_looked_at_less_often(monkeypatch):
    monkeypatch.setattr(deadlines, "LOOKED_AT", 2)
    world = with_ended(10)
    looked_s = world.now_s + AGE_S - 1
    assert deadlines.due(world.cluster, looked_s).purged_s == looked_s
    assert [len(deadlines.due(world.cluster, looked_s + s, looked_s).purgeable) for s in (4, 5)] == [0, 10]


def test_the_clock_is_held_against_those_running_jobs_alone_to_which_it_means_something(monkeypatch):
    world, looked_at = World(cpus=10), []
    for _ in range(18):
        world.submit(time_limit_min=60)
    short, warned = world.submit(time_limit_min=1), world.submit(time_limit_min=60, warn_signal=10)
    world.schedule()
    monkeypatch.setattr(deadlines.warning, "is_due", lambda _, job, now_s: looked_at.append(job.id))
    assert deadlines.due(world.cluster, world.now_s + 60).timed_out == (short,)
    assert looked_at == [warned]


def test_plans_that_are_cut_short_start_and_tell_the_same_in_the_end(monkeypatch):
    whole, cut = World(cpus=3), World(cpus=3)
    for world in (whole, cut):
        for _ in range(11):
            world.submit()
    whole.schedule()
    monkeypatch.setattr(verdict, "MOST_AT_ONCE", 2)
    for _ in range(4):
        some = plan(cut.cluster, queue_order(cut.cluster, cut.now_s), cut.now_s).bounded()
        assert max(len(some.starts), len(some.outlooks)) <= 2
        cut.do(some.command(cut.cluster, cut.now_s))
    assert cut.cluster.jobs == whole.cluster.jobs


def test_the_next_jobs_to_be_ranked_are_found_without_a_look_at_the_others(monkeypatch):
    class Unlisted(set):
        __iter__ = None

    monkeypatch.setattr(reckoning, "AT_A_TIME", 3)
    assert reckoning._behind(10, Unlisted(range(0, 100, 2)), {13}) == [12, 13, 14]
    assert reckoning._behind(10, {1, 11, 500, 70_000, 80_000}, ()) == [11, 500, 70_000]


def test_namesakes_are_known_whatever_their_ids_and_in_whichever_order_they_come_and_go():
    chance, names, there = random.Random(1), Map(), []
    jobs = [Job(job_id, JobSpec()) for job_id in (1, 2, 255, 256, 257, 70_000, 0x03FF0000)]
    for job in chance.choices(jobs, k=300):
        names = namesakes.after(names, *((job, None) if job in there else (None, job)))
        (there.remove if job in there else there.append)(job)
        assert sorted(namesakes.of(names, (0, ""))) == sorted(each.id for each in there)
        assert names == namesakes.with_all(Map(), there)


@pytest.mark.parametrize(("long_s", "is_left_aside"), [(-1, True), (1000, False)])
def test_the_collector_does_not_look_again_at_what_took_it_long(long_s, is_left_aside):
    program = f"""
import gc
from flurm import collector
collector.LONG_S = {long_s}
collector.spare_the_collector()
kept = []
gc.collect()
print(not any(each is kept for each in gc.get_objects()))
"""
    said = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert said.strip() == str(is_left_aside)


def test_the_collector_is_shown_no_branch_of_a_table_and_tables_are_freed_all_the_same():
    program = """
import gc, weakref
from immutables import Map
from flurm import collector

class Thing:
    pass

def seen():
    gc.collect()
    return len(gc.get_objects())

collector.hide_tables()
thing, ring, before = Thing(), Thing(), seen()
table, ring.itself = Map(dict.fromkeys(range(5000), thing)), ring
left = weakref.ref(thing), weakref.ref(ring)
del thing, ring
assert seen() < before + 50 and left[0]() is table[4999] and left[1]() is None
del table
assert left[0]() is None
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
