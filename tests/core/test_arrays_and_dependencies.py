"""Job arrays and dependencies between jobs."""

from __future__ import annotations

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, Result, Results
from flurm.core.jobs import arrays, dependencies, futile
from flurm.core.jobs.deadlines import due
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from tests.core.world import World, code, conditions_of


def test_tasks_are_split_off_and_the_last_one_keeps_the_arrays_id():
    world = World(nodes=1, cpus=2)
    array = world.submit(array="0-2")
    assert world.schedule() == [array + 1, array + 2]
    assert [world.job(i).array.task_id for i in (array + 1, array + 2)] == [0, 1]
    world.end(array + 1)
    assert world.schedule() == [array]
    assert world.job(array).array.task_id == 2
    assert [arrays.label(job) for job in arrays.records_of(world.cluster, array)] == [
        f"{array}_0", f"{array}_1", f"{array}_2",
    ]  # fmt: skip


def test_a_throttle_keeps_tasks_back():
    world = World(nodes=2, cpus=2)
    array = world.submit(array="0-3%1")
    assert len(world.schedule()) == 1
    assert world.schedule() == []
    assert world.job(array).reason is Reason.JOB_ARRAY_TASK_LIMIT
    assert world.update(array, array_limit=0) == Done()
    assert len(world.schedule()) == 3


def test_cancelling_an_array_ends_all_of_it():
    world = World(nodes=1, cpus=1)
    array = world.submit(array="0-4")
    (running,) = world.schedule()
    assert world.kill(array) == Done()
    assert {world.state(i) for i in (array, running)} == {JobState.CANCELLED}


def test_waiting_tasks_that_are_cancelled_are_gone_and_the_others_stay():
    world = World(nodes=1, cpus=1)
    array = world.submit(array="0-4")
    assert world.kill(f"{array}_[1-2]") == Done()
    assert bits_of(world.job(array).array.waiting) == [0, 3, 4]
    assert list(world.cluster.jobs) == [array]


def test_the_last_waiting_tasks_of_an_array_are_cancelled_as_its_record():
    world = World(nodes=1, cpus=1)
    array = world.submit(array="0-2")
    assert world.kill(f"{array}_0") == world.kill(f"{array}_[1-2]") == Done()
    assert world.state(array) is JobState.CANCELLED


def test_the_step_of_an_array_is_that_of_its_first_tasks():
    world = World()
    assert world.job(world.submit(array="3,5,9-13:2")).array.step == 2
    assert world.job(world.submit(array="7")).array.step == 1


def test_a_job_whose_dependency_never_comes_true_ends_where_that_is_wished_and_takes_its_own_dependents_along():
    world = World()
    first = world.start()
    second = world.submit(dependency=f"afterok:{first}", kill_invalid_dependency=True)
    third = world.submit(dependency=f"afterok:{second}", kill_invalid_dependency=True)
    patient = world.submit(dependency=f"afterok:{first}")
    world.end(first, status=256)
    assert [world.state(i) for i in (second, third)] == [JobState.CANCELLED] * 2
    assert (world.job(second).reason, world.state(patient)) == (Reason.DEPENDENCY_NEVER_SATISFIED, JobState.PENDING)


def test_a_job_that_comes_after_another_may_start_when_that_has_begun():
    world = World()
    first = world.submit()
    second = world.submit(dependency=f"after:{first}")
    assert world.schedule() == [first]
    assert world.schedule() == [second]


def test_a_job_submitted_when_its_dependency_has_failed_ends_at_the_next_look_at_the_clock():
    world = World()
    first = world.start()
    world.end(first, status=256)
    second = world.submit(dependency=f"afterok:{first}", kill_invalid_dependency=True)
    assert due(world.cluster, world.now_s).wake
    world.do(c.Wake(now_s=world.now_s))
    assert world.state(second) is JobState.CANCELLED


def test_what_a_held_job_depends_on_is_looked_at_when_it_is_released():
    world = World()
    held = world.submit(hold=True, dependency="afterok:99999")
    assert dependencies.describe(world.job(held).dependencies) == "afterok:99999(unfulfilled)"
    world.update(held, priority=UNLIMITED)
    assert world.job(held).dependencies == ()


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("7,8_1", "afterany:7(unfulfilled),afterany:8_1(unfulfilled)"),
        ("afterok:7,8", "afterok:7(unfulfilled),afterany:8(unfulfilled)"),
        ("singleton,7", "singleton(unfulfilled),afterany:7(unfulfilled)"),
        ("afterok: 7: 8", "afterok:7(unfulfilled),afterok:8(unfulfilled)"),
        ("afterok:7 8", None),
        ("7,afterok:8", None),
        ("7:8", None),
        ("7?8", None),
        ("7+5", None),
        ("7,", None),
    ],
)
def test_a_job_alone_is_one_to_wait_for_however_it_ends(text, meant):
    """As slurmctld 22.05 takes them."""
    found = dependencies.parse(text)
    assert (dependencies.describe(found) if found is not None else None) == meant


@pytest.mark.parametrize(
    ("text", "same"),
    [
        ("afterok:7_[1-2,5]:8", "afterok:7_1:7_2:7_5:8"),
        ("after:7_[1-2]+5?afterany:8_[3]", "after:7_1+5:7_2+5?afterany:8_3"),
        ("afterok:7_*(failed),singleton(unfulfilled)", "afterok:7,singleton"),
        ("afterok:7_[]", None),
        ("afterok:7_[2-1]", None),
        ("afterok:7_[0-10000]", None),
        ("afterok" + ":7_[3999999]" * 17, None),
    ],
)
def test_tasks_may_be_listed_in_brackets_and_what_is_shown_may_be_given_back(text, same):
    assert dependencies.parse(text) == (same and dependencies.parse(same))


@pytest.mark.parametrize(
    ("asked", "runs"),
    [("afterok:{}", False), ("afterok:{}_1", False), ("afterok:{}_[0,2]", True), ("afternotok:{}", True)],
)
def test_a_task_that_was_cancelled_while_it_waited_has_not_gone_well(asked, runs):
    world = World()
    array = world.submit(array="0-2")
    after = world.submit(dependency=asked.format(array))
    world.kill(f"{array}_1")
    assert (world.job(after).reason is Reason.DEPENDENCY_NEVER_SATISFIED) is not runs
    for task in world.schedule():
        world.end(task)
    assert world.schedule() == [after] * runs


def test_the_counterpart_of_a_cancelled_task_alone_never_runs():
    world = World()
    first = world.submit(array="0-2")
    second = world.submit(array="0-2", dependency=f"aftercorr:{first}")
    world.kill(f"{first}_1")
    for task in world.schedule():
        world.end(task)
    assert sorted(arrays.label(world.job(each)) for each in world.schedule()) == [f"{second}_0", f"{second}_2"]


def test_newer_clients_cannot_ask_how_a_job_has_ended_that_nobody_knows():
    world = World(settings=Settings(default_memory_per_cpu_mib=100, min_job_age_s=1))
    array, failed = world.submit(array="0-1", hold=True), world.start()
    world.end(failed, 256)
    world.do(c.PurgeJobs(now_s=world.now_s + 10, ids=(failed,)))
    assert failed not in world.cluster.jobs
    for asked in (f"afterok:{failed}", f"afternotok:{failed}", f"afterok:{array}_2"):
        assert world.refused(dependency=asked, strict=True) is Refusal.DEPENDENCY
    assert world.job(world.submit(dependency=f"afterok:{failed}")).dependencies == (), "as 22.05 asks"
    assert world.job(world.submit(dependency=f"afterany:{failed}", strict=True)).dependencies == ()


@pytest.mark.parametrize("kind", ["after", "afterany", "aftercorr"])
def test_nothing_else_is_refused_for_an_id_that_is_yet_to_come(kind):
    """Once ids have begun again, that is the id of every forgotten job."""
    world = World()
    assert world.job(world.submit(dependency=f"{kind}:5000", strict=True)).dependencies == ()


def test_a_job_cannot_wait_for_the_id_that_it_is_to_get():
    world = World()
    refused = world.refused(dependency=f"afterany:{world.cluster.next_job_id}", strict=True)
    assert refused is Refusal.DEPENDENCY


def test_a_job_cannot_wait_for_one_that_waits_for_it():
    world = World()
    first = world.submit(hold=True)
    array = world.submit(array="0-1", dependency=f"afterok:{first}")
    last, other = world.submit(dependency=f"afterok:{array}"), world.submit(hold=True)

    def circular(job_id, asked):
        return futile.circular(world.cluster, [world.job(job_id)], dependencies.parse(asked))

    assert code(circular(first, f"afterany:{first}:{last}")) is Refusal.DEPENDENCY
    for each in (array, f"{array}_1", last):
        assert code(circular(first, f"afterany:{other}:{each}")) is Refusal.CIRCULAR_DEPENDENCY
    assert (circular(first, f"afterany:{other},singleton"), circular(last, f"afterok:{first}")) == (None, None)


def test_a_refused_action_on_a_task_does_not_split_it_off():
    world = World()
    array = world.submit(array="0-4")
    before = world.cluster
    assert code(world.kill(f"{array}_1", user=4242)) is Refusal.ACCESS_DENIED
    assert world.cluster.jobs == before.jobs


@pytest.mark.parametrize(
    ("kind", "status", "runs"),
    [("afterok", 0, True), ("afterok", 256, False), ("afternotok", 256, True), ("afterany", 256, True)],
)
def test_a_dependency_waits_for_the_end(kind, status, runs):
    world = World()
    first = world.start()
    second = world.submit(dependency=f"{kind}:{first}")
    assert (world.job(second).reason, world.schedule()) == (Reason.DEPENDENCY, [])
    world.end(first, status)
    assert (world.schedule() == [second]) is runs
    if not runs:
        assert world.job(second).reason is Reason.DEPENDENCY_NEVER_SATISFIED


def test_after_waits_for_the_start_and_the_delay():
    world = World()
    first = world.submit(hold=True)
    second = world.submit(dependency=f"after:{first}+2")
    world.update(first, priority=0xFFFFFFFF)
    assert world.schedule() == [first]
    world.now_s += 119
    world.do(c.Wake(now_s=world.now_s))
    assert world.schedule() == []
    world.now_s += 1
    world.do(c.Wake(now_s=world.now_s))
    assert world.schedule() == [second]


def test_a_singleton_waits_for_its_namesakes_of_the_same_user():
    world = World()
    first = world.start(name="db")
    second = world.submit(name="db", dependency="singleton")
    assert world.schedule() == []
    world.end(first)
    assert world.schedule() == [second]


def test_a_singleton_waits_for_a_later_namesake_that_runs():
    world = World()
    single = world.submit(name="db", dependency="singleton", hold=True)
    later = world.start(name="db")
    world.update(single, priority=UNLIMITED)
    assert world.schedule() == []
    world.end(later)
    assert world.schedule() == [single]


def test_a_singleton_waits_for_all_tasks_of_an_earlier_array_whatever_ids_they_have_got():
    world = World()
    array = world.submit(name="db", array="0-1")
    single = world.submit(name="db", dependency="singleton")
    task = max(world.schedule())
    world.end(array)
    world.requeue(task, hold=True)
    world.clean(task)
    assert (task > single, world.schedule()) == (True, [])
    world.kill(task)
    assert world.schedule() == [single]


def test_one_of_several_is_enough_with_question_marks():
    world = World()
    good, bad = world.start(), world.start()
    third = world.submit(dependency=f"afterok:{bad}?afterok:{good}")
    world.end(bad, 256)
    assert world.schedule() == []
    world.end(good)
    assert world.schedule() == [third]


def test_a_dependency_on_an_array_waits_for_every_task():
    world = World(nodes=1, cpus=2)
    array = world.submit(array="0-1")
    second = world.submit(dependency=f"afterok:{array}")
    first_task, last_task = world.schedule()
    world.end(first_task)
    assert world.job(second).reason is Reason.DEPENDENCY
    world.end(last_task)
    assert world.schedule() == [second]


def test_each_task_of_an_array_counts_towards_the_most_jobs():
    world = World(settings=Settings(max_job_count=10))
    first = world.submit(array="0-6")
    assert world.refused(array="0-3") is Refusal.MAX_JOBS
    world.submit(array="0-1")
    world.submit()
    assert world.refused() is Refusal.MAX_JOBS
    world.update(f"{first}_[1-3]", name="own")
    assert len(world.cluster.jobs) == 6
    assert world.refused() is Refusal.MAX_JOBS
    world.kill(f"{first}_[4-5]")
    world.submit(array="0-1")
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster


def test_tasks_that_are_changed_become_records_of_their_own():
    world = World()
    array = world.submit(array="0-9")
    assert world.update(f"{array}_[2-4]", name="other") == Done()
    assert [arrays.label(world.job(array + n)) for n in (1, 2, 3)] == [f"{array}_{task}" for task in (2, 3, 4)]
    assert arrays.label(world.job(array)) == f"{array}_[0-1,5-9]"
    assert {job.id for job in world.cluster.jobs.values() if job.script.name == "other"} == {
        array + 1,
        array + 2,
        array + 3,
    }


def test_who_changes_tasks_is_told_which_there_are_not():
    world = World()
    array = world.submit(array="0-3")
    assert world.update(f"{array}_[3,7-8]", name="other") == Results(
        (Result(f"{array}_3"), Result(f"{array}_[7-8]", Refusal.INVALID_JOB_ID))
    )


def test_a_dependency_on_a_task_that_no_array_can_have_costs_nothing():
    """A set with a bit for it took half a gigabyte, each time it was looked at."""
    world = World()
    array = world.submit(array="0-3")
    waiting = world.submit(dependency=f"afterok:{array}_4294967295")
    assert world.job(waiting).dependencies == ()


def test_a_dependency_that_has_failed_does_not_come_true_once_the_job_is_forgotten():
    """After MinJobAge the next job that ended let it start, on the results of one that had failed."""
    world = World()
    failed = world.start()
    waiting = world.submit(dependency=f"afterok:{failed}")
    world.end(failed, status=256)
    world.do(c.PurgeJobs(now_s=world.now_s + 1000, ids=(failed,)))
    world.kill(world.submit(hold=True))
    assert world.job(waiting).reason is Reason.DEPENDENCY_NEVER_SATISFIED
    assert world.schedule() == []


def test_one_question_mark_makes_any_of_all_conditions_enough():
    assert conditions_of("afterok:1,afterok:2?singleton") == conditions_of("afterok:1?afterok:2?singleton") != ()


def test_minutes_behind_another_kind_than_after_are_taken_and_delay_nothing():
    world = World()
    first = world.start()
    second = world.submit(dependency=f"afterok:{first}+5")
    world.end(first)
    assert world.schedule() == [second]


def test_tasks_that_are_released_together_have_one_priority_and_later_jobs_less():
    world = World()
    array = world.submit(array="1-5", hold=True)
    world.update(f"{array}_4", time_limit_min=5)
    world.update(array, priority=UNLIMITED)
    (priority,) = {job.priority for job in world.cluster.jobs.values()}
    assert world.job(world.submit()).priority == priority - 1
