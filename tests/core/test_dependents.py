"""Jobs that wait for others hear of every change that concerns them, and cost nothing at all others."""

from __future__ import annotations

import random
import time

import pytest

from flurm.core import commands as c
from flurm.core.effects import Results
from flurm.core.jobs import deadlines, dependencies
from flurm.core.jobs.dependencies import MOST_AT_ONCE
from flurm.core.jobs.dependents import look_again
from flurm.core.jobs.targets import Target, together
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, Refusal
from flurm.core.snapshot import dump, load
from tests.core.world import ALICE, World, meant

MANY = 2000
A_MOMENT_S = 1.0
"""Of processor time. Each of these took at least ten times as long."""


def world():
    return World(settings=Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, max_array_size=5001))


def taking(act):
    began_s = time.process_time()
    result = act()
    return result, time.process_time() - began_s


def test_the_end_of_a_job_costs_nothing_for_thousands_that_wait_for_others():
    w = world()
    last = w.submit(hold=True)
    for number in range(MANY):
        w.submit(name=f"n{number}", hold=True)
    for number in range(MANY):
        w.submit(name=f"n{number}", dependency="singleton")
    _, took_s = taking(lambda: [w.kill(last), w.kill(last + 1)])
    assert took_s < A_MOMENT_S / 10
    assert w.job(last + 1 + MANY).dependencies == ()
    assert w.job(last + 2 + MANY).dependencies != ()


def test_thousands_of_jobs_that_others_wait_for_can_be_cancelled_at_once():
    w = world()
    waited_for = [w.submit(hold=True) for _ in range(MANY)]
    waiting = [w.submit(dependency=f"afterany:{job_id}") for job_id in waited_for]
    targets = tuple(map(Target, waited_for))
    reply, took_s = taking(lambda: w.do(c.KillJobs(now_s=w.now_s, user_id=ALICE, targets=targets, signal=9)))
    assert isinstance(reply, Results)
    assert took_s < A_MOMENT_S
    assert not any(w.job(job_id).dependencies for job_id in waiting)


def test_an_array_whose_tasks_have_records_can_be_cancelled_whoever_waits_for_it():
    w = world()
    array = w.submit(hold=True, array="0-300")
    w.update(f"{array}_[0-299]", comment="x")
    waiting = [w.submit(dependency=f"afterany:{array}") for _ in range(300)]
    _, took_s = taking(lambda: w.kill(array))
    assert took_s < A_MOMENT_S
    assert not any(w.job(job_id).dependencies for job_id in waiting)


@pytest.mark.parametrize("kind", ["afterok", "afterany", "afternotok", "after"])
def test_the_tasks_of_an_array_are_not_all_asked_whenever_one_of_them_starts_or_ends(kind, monkeypatch):
    w, asked = world(), []
    array = w.submit(array="0-39")
    waiting = w.submit(dependency=f"{kind}:{array}")
    ask = dependencies._one
    monkeypatch.setattr(dependencies, "_one", lambda at, task, *more: asked.append(task.id) or ask(at, task, *more))
    for _ in range(3):
        w.schedule()
        w.end(min(w.cluster.active), 0)
    assert w.job(array).is_pending and set(asked) <= {array}
    w.end(min(w.cluster.active), 256)
    assert w.job(waiting).dependencies[0].state == ("failed" if kind == "afterok" else "unfulfilled")


def test_there_is_a_bound_to_what_all_jobs_wait_for():
    w = world()
    job = w.submit(hold=True)
    w.cluster = w.cluster.with_(conditions=MOST_AT_ONCE, dependent=w.cluster.dependent.set(1, MOST_AT_ONCE))
    assert w.refused(dependency=f"afterany:{job}") is Refusal.DEPENDENCY
    assert w.submit()


def test_jobs_that_are_named_several_times_are_meant_once():
    named = together(map(meant, ["5", "7_1", "5", "7_3", "9_2", "9"]))
    assert named == [Target(5), Target(7, 0b1010), Target(9)]


def story(w, chance):
    """Something that happens to jobs."""
    jobs = [job.id for job in w.cluster.jobs.values()]
    job = chance.choice(jobs) if jobs else 0
    name = chance.choice("ab")
    match chance.randrange(9 if jobs else 2):
        case 0 | 1 | 2:
            kind = chance.choice(("afterany", "afterok", "afternotok", "after", "aftercorr"))
            other = chance.choice((f"{kind}:{job}", f"{kind}:{job}_1", f"{kind}:{job}?singleton", "singleton", None))
            array = chance.choice((None, None, "0-3"))
            ends = chance.choice((True, False))
            w.submit(name=name, dependency=other if job else None, array=array, kill_invalid_dependency=ends)
        case 3:
            w.kill(job)
        case 4:
            w.kill(f"{job}_[1-2]")
        case 5:
            w.update(job, name=name)
        case 6:
            w.update(job, priority=chance.choice((0, 0xFFFFFFFF)))
        case 7:
            w.schedule()
        case 8:
            for each in [i for i in w.cluster.active if w.state(i) is JobState.RUNNING][:1]:
                w.end(each, chance.choice((0, 256)))


@pytest.mark.parametrize("seed", range(40))
def test_whatever_happens_nobody_waits_for_what_has_been(seed):
    w, chance = world(), random.Random(seed)
    for _ in range(60):
        w.now_s += 1
        story(w, chance)
        if deadlines.due(w.cluster, w.now_s).wake:
            w.do(c.Wake(now_s=w.now_s))
        assert not w.cluster.stirred
        again, _ = look_again(w.cluster, sorted(w.cluster.dependent), w.now_s)
        assert [i for i in again.jobs if again.jobs[i] != w.job(i)] == []
    assert load(dump(w.cluster)) == w.cluster


def set_aside_by_its_code(**asked):
    """A world with a job, or an array's task, that runs; and one that will follow it in each way."""
    w = World(settings=Settings(default_memory_per_cpu_mib=100, requeue_exit_hold=(86,)))
    first = w.submit(**asked)
    (job,) = w.schedule()
    named = f"{first}_1" if asked else first
    return w, job, [w.submit(dependency=f"{kind}:{named}") for kind in ("afternotok", "afterok", "afterany")]


@pytest.mark.parametrize("asked", [{}, {"array": "1"}])
def test_a_special_exit_is_a_failure_for_afternotok_and_no_end_for_the_others(asked):
    w, job, (rescue, *others) = set_aside_by_its_code(**asked)
    w.end(job, 86 << 8)
    assert w.schedule() == [rescue]
    assert [w.job(each).dependencies[0].state for each in others] == [dependencies.UNFULFILLED] * 2


@pytest.mark.parametrize("is_special", [True, False])
def test_so_is_one_by_scontrol_once_the_nodes_are_clean(is_special):
    w, job, (rescue, *_) = set_aside_by_its_code()
    w.requeue(job, hold=True, special_exit=is_special)
    assert w.schedule() == []
    w.clean(job)
    assert w.schedule() == [rescue] * is_special
