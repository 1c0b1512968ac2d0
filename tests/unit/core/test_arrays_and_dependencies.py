"""Job arrays and dependencies between jobs."""

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, Results, TargetResult
from flurm.core.jobs import arrays, dependencies, invalid_dependencies
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from tests.support.core.world import World, parse_dependency_option, rejection_code


def test_started_tasks_get_new_ids_and_last_task_keeps_array_id():
    world = World(nodes=1, cpus=2)
    array = world.submit(array="0-2")
    assert world.schedule() == [array + 1, array + 2]
    assert [world.job(i).array.task_id for i in (array + 1, array + 2)] == [0, 1]
    world.end(array + 1)
    assert world.schedule() == [array]
    assert world.job(array).array.task_id == 2
    assert [arrays.format_job_id(job) for job in arrays.sorted_records(world.cluster, array)] == [
        f"{array}_0", f"{array}_1", f"{array}_2",
    ]  # fmt: skip


def test_array_throttle_limits_running_tasks():
    world = World(nodes=2, cpus=2)
    array = world.submit(array="0-3%1")
    assert len(world.schedule()) == 1
    assert world.schedule() == []
    assert world.job(array).reason is Reason.JOB_ARRAY_TASK_LIMIT
    assert world.update(array, array_limit=0) == Done()
    assert len(world.schedule()) == 3


def test_cancelling_array_cancels_all_tasks():
    world = World(nodes=1, cpus=1)
    array = world.submit(array="0-4")
    (running,) = world.schedule()
    assert world.kill(array) == Done()
    assert {world.state(i) for i in (array, running)} == {JobState.CANCELLED}


def test_cancelling_pending_tasks_removes_only_those_tasks():
    world = World(nodes=1, cpus=1)
    array = world.submit(array="0-4")
    assert world.kill(f"{array}_[1-2]") == Done()
    assert bit_indexes(world.job(array).array.waiting) == [0, 3, 4]
    assert list(world.cluster.jobs) == [array]


def test_cancelling_last_pending_tasks_cancels_array_record():
    world = World(nodes=1, cpus=1)
    array = world.submit(array="0-2")
    assert world.kill(f"{array}_0") == world.kill(f"{array}_[1-2]") == Done()
    assert world.state(array) is JobState.CANCELLED


def test_array_step_is_derived_from_first_tasks():
    world = World()
    assert world.job(world.submit(array="3,5,9-13:2")).array.step == 2
    assert world.job(world.submit(array="7")).array.step == 1


def test_kill_on_invalid_dependency_cascades_to_dependents():
    world = World()
    first = world.start()
    second = world.submit(dependency=f"afterok:{first}", kill_invalid_dependency=True)
    third = world.submit(dependency=f"afterok:{second}", kill_invalid_dependency=True)
    without_kill = world.submit(dependency=f"afterok:{first}")
    world.end(first, status=256)
    assert [world.state(i) for i in (second, third)] == [JobState.CANCELLED] * 2
    assert (world.job(second).reason, world.state(without_kill)) == (
        Reason.DEPENDENCY_NEVER_SATISFIED,
        JobState.PENDING,
    )


def test_after_dependency_is_met_when_job_starts():
    world = World()
    first = world.submit()
    second = world.submit(dependency=f"after:{first}")
    assert world.schedule() == [first]
    assert world.schedule() == [second]


def test_job_with_already_failed_dependency_is_cancelled_on_next_tick():
    world = World()
    first = world.start()
    world.end(first, status=256)
    second = world.submit(dependency=f"afterok:{first}", kill_invalid_dependency=True)
    assert find_due_work(world.cluster, world.now_s).wake
    world.do(c.WakeJobs(now_s=world.now_s))
    assert world.state(second) is JobState.CANCELLED


def test_dependencies_of_held_job_are_evaluated_on_release():
    world = World()
    held = world.submit(hold=True, dependency="afterok:99999")
    assert dependencies.format_dependencies(world.job(held).dependencies) == "afterok:99999(unfulfilled)"
    world.update(held, priority=UNLIMITED)
    assert world.job(held).dependencies == ()


@pytest.mark.parametrize(
    ("text", "expected"),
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
def test_bare_job_id_means_afterany(text, expected):
    """The expected results are those of slurmctld 22.05."""
    parsed = dependencies.parse(text)
    assert (dependencies.format_dependencies(parsed) if parsed is not None else None) == expected


@pytest.mark.parametrize(
    ("text", "equivalent"),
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
def test_dependency_accepts_task_ranges_and_its_own_output(text, equivalent):
    assert dependencies.parse(text) == (equivalent and dependencies.parse(equivalent))


@pytest.mark.parametrize(
    ("dependency", "runs"),
    [("afterok:{}", False), ("afterok:{}_1", False), ("afterok:{}_[0,2]", True), ("afternotok:{}", True)],
)
def test_task_cancelled_while_pending_counts_as_failed(dependency, runs):
    world = World()
    array = world.submit(array="0-2")
    dependent = world.submit(dependency=dependency.format(array))
    world.kill(f"{array}_1")
    assert (world.job(dependent).reason is Reason.DEPENDENCY_NEVER_SATISFIED) is not runs
    for task in world.schedule():
        world.end(task)
    assert world.schedule() == [dependent] * runs


def test_aftercorr_blocks_only_counterpart_of_cancelled_task():
    world = World()
    first = world.submit(array="0-2")
    second = world.submit(array="0-2", dependency=f"aftercorr:{first}")
    world.kill(f"{first}_1")
    for task in world.schedule():
        world.end(task)
    assert sorted(arrays.format_job_id(world.job(job_id)) for job_id in world.schedule()) == [
        f"{second}_0",
        f"{second}_2",
    ]


def test_strict_submit_rejects_afterok_and_afternotok_on_unknown_job():
    world = World(settings=Settings(default_memory_per_cpu_mib=100, min_job_age_s=1))
    array, failed = world.submit(array="0-1", hold=True), world.start()
    world.end(failed, 256)
    world.do(c.PurgeJobs(now_s=world.now_s + 10, ids=(failed,)))
    assert failed not in world.cluster.jobs
    for dependency in (f"afterok:{failed}", f"afternotok:{failed}", f"afterok:{array}_2"):
        assert world.submit_rejected(dependency=dependency, strict=True) is Refusal.DEPENDENCY
    assert world.job(world.submit(dependency=f"afterok:{failed}")).dependencies == (), "22.05 accepts this"
    assert world.job(world.submit(dependency=f"afterany:{failed}", strict=True)).dependencies == ()


@pytest.mark.parametrize("kind", ["after", "afterany", "aftercorr"])
def test_other_dependency_types_accept_future_job_id(kind):
    """After job IDs wrap around, every purged job has such an ID."""
    world = World()
    assert world.job(world.submit(dependency=f"{kind}:5000", strict=True)).dependencies == ()


def test_job_cannot_depend_on_its_own_id():
    world = World()
    error = world.submit_rejected(dependency=f"afterany:{world.cluster.next_job_id}", strict=True)
    assert error is Refusal.DEPENDENCY


def test_circular_dependency_is_rejected():
    world = World()
    first = world.submit(hold=True)
    array = world.submit(array="0-1", dependency=f"afterok:{first}")
    last, other = world.submit(dependency=f"afterok:{array}"), world.submit(hold=True)

    def check_cycle(job_id, dependency):
        return invalid_dependencies.check_cycles(world.cluster, [world.job(job_id)], dependencies.parse(dependency))

    assert rejection_code(check_cycle(first, f"afterany:{first}:{last}")) is Refusal.DEPENDENCY
    for target in (array, f"{array}_1", last):
        assert rejection_code(check_cycle(first, f"afterany:{other}:{target}")) is Refusal.CIRCULAR_DEPENDENCY
    assert (check_cycle(first, f"afterany:{other},singleton"), check_cycle(last, f"afterok:{first}")) == (None, None)


def test_rejected_action_does_not_split_task_from_array():
    world = World()
    array = world.submit(array="0-4")
    before = world.cluster
    assert rejection_code(world.kill(f"{array}_1", user=4242)) is Refusal.ACCESS_DENIED
    assert world.cluster.jobs == before.jobs


@pytest.mark.parametrize(
    ("kind", "status", "runs"),
    [("afterok", 0, True), ("afterok", 256, False), ("afternotok", 256, True), ("afterany", 256, True)],
)
def test_dependency_is_resolved_by_exit_status(kind, status, runs):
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
    world.do(c.WakeJobs(now_s=world.now_s))
    assert world.schedule() == []
    world.now_s += 1
    world.do(c.WakeJobs(now_s=world.now_s))
    assert world.schedule() == [second]


def test_singleton_waits_for_job_with_same_name_and_user():
    world = World()
    first = world.start(name="db")
    second = world.submit(name="db", dependency="singleton")
    assert world.schedule() == []
    world.end(first)
    assert world.schedule() == [second]


def test_singleton_waits_for_later_running_job_with_same_name():
    world = World()
    single = world.submit(name="db", dependency="singleton", hold=True)
    later = world.start(name="db")
    world.update(single, priority=UNLIMITED)
    assert world.schedule() == []
    world.end(later)
    assert world.schedule() == [single]


def test_singleton_waits_for_all_tasks_of_earlier_array():
    world = World()
    array = world.submit(name="db", array="0-1")
    single = world.submit(name="db", dependency="singleton")
    task = max(world.schedule())
    world.end(array)
    world.requeue(task, hold=True)
    world.finish_epilogs(task)
    assert (task > single, world.schedule()) == (True, [])
    world.kill(task)
    assert world.schedule() == [single]


def test_or_dependency_needs_only_one_condition():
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


def test_each_array_task_counts_towards_max_job_count():
    world = World(settings=Settings(max_job_count=10))
    first = world.submit(array="0-6")
    assert world.submit_rejected(array="0-3") is Refusal.MAX_JOBS
    world.submit(array="0-1")
    world.submit()
    assert world.submit_rejected() is Refusal.MAX_JOBS
    world.update(f"{first}_[1-3]", name="own")
    assert len(world.cluster.jobs) == 6
    assert world.submit_rejected() is Refusal.MAX_JOBS
    world.kill(f"{first}_[4-5]")
    world.submit(array="0-1")
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster


def test_updated_tasks_are_split_into_separate_records():
    world = World()
    array = world.submit(array="0-9")
    assert world.update(f"{array}_[2-4]", name="other") == Done()
    assert [arrays.format_job_id(world.job(array + n)) for n in (1, 2, 3)] == [f"{array}_{task}" for task in (2, 3, 4)]
    assert arrays.format_job_id(world.job(array)) == f"{array}_[0-1,5-9]"
    assert {job.id for job in world.cluster.jobs.values() if job.script.name == "other"} == {
        array + 1,
        array + 2,
        array + 3,
    }


def test_update_reports_nonexistent_tasks():
    world = World()
    array = world.submit(array="0-3")
    assert world.update(f"{array}_[3,7-8]", name="other") == Results(
        (TargetResult(f"{array}_3"), TargetResult(f"{array}_[7-8]", Refusal.INVALID_JOB_ID))
    )


def test_dependency_on_huge_task_id_is_dropped():
    """Regression test: each evaluation used to build a 512 MiB bitmask for the task ID."""
    world = World()
    array = world.submit(array="0-3")
    waiting = world.submit(dependency=f"afterok:{array}_4294967295")
    assert world.job(waiting).dependencies == ()


def test_failed_dependency_stays_failed_after_job_is_purged():
    """Regression test: after MinJobAge, the end of any other job used to release the dependent job."""
    world = World()
    failed = world.start()
    waiting = world.submit(dependency=f"afterok:{failed}")
    world.end(failed, status=256)
    world.do(c.PurgeJobs(now_s=world.now_s + 1000, ids=(failed,)))
    world.kill(world.submit(hold=True))
    assert world.job(waiting).reason is Reason.DEPENDENCY_NEVER_SATISFIED
    assert world.schedule() == []


def test_one_question_mark_makes_all_conditions_alternatives():
    assert (
        parse_dependency_option("afterok:1,afterok:2?singleton")
        == parse_dependency_option("afterok:1?afterok:2?singleton")
        != ()
    )


def test_delay_is_ignored_for_types_other_than_after():
    world = World()
    first = world.start()
    second = world.submit(dependency=f"afterok:{first}+5")
    world.end(first)
    assert world.schedule() == [second]


def test_tasks_released_together_share_priority_above_later_jobs():
    world = World()
    array = world.submit(array="1-5", hold=True)
    world.update(f"{array}_4", time_limit_min=5)
    world.update(array, priority=UNLIMITED)
    (priority,) = {job.priority for job in world.cluster.jobs.values()}
    assert world.job(world.submit()).priority == priority - 1
