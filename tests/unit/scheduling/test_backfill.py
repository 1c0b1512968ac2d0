"""Tests for backfill and its options in SchedulerParameters."""

import pytest

from flurm.core.jobs.targets import ArrayRequest
from flurm.core.policy.effective_limits import NO_RESERVE
from flurm.core.records.bits import as_mask
from flurm.core.records.registry import CPU
from flurm.sched.diagnostics.will_run import will_run
from flurm.sched.plan import plan
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, make_spec


def started_indexes(site, *jobs):
    """Plan one cycle over `jobs` and return the positions of those that would start."""
    return [jobs.index(start.job_id) for start in plan(site.cluster, jobs, site.now_s).starts]


@pytest.mark.keys("SchedulerParameters.bf_job_part_count_reserve")
@pytest.mark.parametrize(("depth", "state"), [(1, "RUNNING"), (2, "PENDING"), (0, "PENDING")])
def test_reservation_depth_decides_if_second_blocked_job_is_protected(depth, state):
    site = SchedulingSite(f"SchedulerParameters=bf_job_part_count_reserve={depth}")
    site.run(2, required_nodes="n1")
    site.run(2, required_nodes="n1")
    site.run(4)
    assert site.states(site.run(1, 60)) == state


@pytest.mark.keys(
    "SchedulerParameters.bf_window", "SchedulerParameters.bf_min_age_reserve", "SchedulerParameters.bf_min_prio_reserve"
)
@pytest.mark.parametrize(
    ("params", "qos", "expected"),
    [
        ("bf_window=60", {}, []),
        ("bf_window=5", {}, [1]),
        ("bf_min_age_reserve=30", {}, []),
        ("bf_min_age_reserve=90", {}, [1]),
        ("bf_min_prio_reserve=100", {}, []),
        ("bf_min_prio_reserve=101", {}, [1]),
        ("bf_continue", {"min_prio_thresh": 101}, [1]),
        ("bf_continue", {"flags": NO_RESERVE}, [1]),
    ],
)
def test_job_without_backfill_reservation_can_be_delayed(params, qos, expected):
    site = SchedulingSite(f"SchedulerParameters={params}", "PriorityWeightPartition=100")
    site.add_qos("q", **qos)
    site.run(2)
    wide = site.run(4, qos="q")
    site.wait(60)
    assert started_indexes(site, wide, site.submit(1, 60)) == expected


@pytest.mark.keys(
    "SchedulerParameters.bf_max_job_test", "SchedulerParameters.bf_max_job_part",
    "SchedulerParameters.bf_max_job_user", "SchedulerParameters.sched_max_job_start",
)  # fmt: skip
@pytest.mark.parametrize(
    ("params", "expected"),
    [
        ("bf_continue", [1, 2, 3]),
        ("bf_max_job_test=2", [1]),
        ("bf_max_job_part=3", [1, 2]),
        ("bf_max_job_user=2", [1, 3]),
        ("sched_max_job_start=2", [1, 2]),
    ],
)
def test_per_cycle_job_limits(params, expected):
    site = SchedulingSite(f"SchedulerParameters={params}")
    site.run()
    assert (
        started_indexes(site, site.submit(4), site.submit(1, 5), site.submit(1, 5), site.submit(1, 5, BOB)) == expected
    )


@pytest.mark.keys("SchedulerParameters.assoc_limit_stop")
@pytest.mark.parametrize(("params", "expected"), [("bf_continue", [1]), ("assoc_limit_stop", [])])
def test_assoc_limit_stop_blocks_later_jobs(params, expected):
    site = SchedulingSite(f"SchedulerParameters={params}", "AccountingStorageEnforce=limits")
    site.set_limits("physics", grp_tres={CPU: 4})
    site.run()
    assert started_indexes(site, site.submit(4), site.submit(1, 60)) == expected


def test_time_min_job_is_shortened_to_fit_before_reservation():
    site = SchedulingSite()
    site.run(2, 30)
    site.run(4)
    fits, too_long = site.run(1, 60, time_min_min=20), site.run(1, 60, time_min_min=31)
    assert (site.job(fits).time_limit_min, site.states(too_long)) == (30, "PENDING")


@pytest.mark.parametrize("depth", [1, 0])
def test_own_backfill_reservation_does_not_block_second_partition(depth):
    site = SchedulingSite(
        "PartitionName=small Nodes=n1 PriorityTier=2", f"SchedulerParameters=bf_job_part_count_reserve={depth}"
    )
    site.run(1, 10, required_nodes="n1"), site.run(1, 30, required_nodes="n2")
    job = site.run(2, 20, partitions=("small", "debug"))
    assert (site.states(job), site.job(job).partition) == ("RUNNING", "debug")


@pytest.mark.parametrize(
    ("first", "second", "user", "waits_s"),
    [(2, None, BOB, 600), (None, 2, BOB, 600), (2, None, ALICE, 0), (None, 2, ALICE, 0), (None, None, BOB, 0)],
)
def test_forecast_respects_exclusive_user(first, second, user, waits_s):
    site = SchedulingSite(nodes=1)
    site.run(exclusive=first)
    assert will_run(site.cluster, make_spec(user=user, exclusive=second), site.now_s).start_s == site.now_s + waits_s


def planned_count(site):
    """Run the scheduler and return the number of pending jobs that have an expected start."""
    site.wait()
    return sum(bool(pending.start_s) for pending in site.plan.verdicts.values())


@pytest.mark.parametrize(("params", "count"), [("bf_continue", 500), ("bf_max_job_test=30", 30)])
def test_as_many_jobs_are_protected_as_slurm_tests(params, count):
    site = SchedulingSite(f"SchedulerParameters={params}", nodes=20, cpus=1)
    for _ in range(count + 30):
        site.submit()
    assert planned_count(site) == count


@pytest.mark.parametrize(("params", "count"), [("bf_continue", 2), ("bf_window=2400", 4)])
def test_default_window_is_one_day(params, count):
    site = SchedulingSite(f"SchedulerParameters={params}")
    for _ in range(8):
        site.submit(4, 600)
    assert planned_count(site) == count


def test_first_job_of_each_partition_is_protected_beyond_the_default_limits(monkeypatch):
    monkeypatch.setattr("flurm.sched.backfill.MAX_RESERVED_JOBS", 1)
    site = SchedulingSite("PartitionName=other Nodes=ALL")
    for partition in ["debug"] * 3 + ["other"] * 2:
        site.submit(4, 5000, partition=partition)
    assert planned_count(site) == 2


@pytest.mark.keys(
    "SchedulerParameters.bf_max_job_user_part", "SchedulerParameters.bf_max_job_assoc",
    "SchedulerParameters.bf_max_job_start", "SchedulerParameters.bf_interval",
)  # fmt: skip
@pytest.mark.parametrize(
    ("params", "states"),
    [
        ("bf_max_job_user_part=2", "RUNNING PENDING RUNNING"),
        ("bf_max_job_assoc=2", "RUNNING PENDING RUNNING"),
        ("bf_max_job_start=2", "RUNNING RUNNING PENDING"),
        ("bf_interval=-1", "PENDING PENDING PENDING"),
    ],
)
def test_limits_on_backfilled_jobs(params, states):
    site = SchedulingSite(f"SchedulerParameters={params}")
    site.run(), site.submit(4)
    jobs = site.submit(1, 5), site.submit(1, 5), site.submit(1, 5, BOB)
    next(site.iter_event_times())
    assert site.states(*jobs) == states


@pytest.mark.keys("SchedulerParameters.bf_max_job_array_resv")
@pytest.mark.parametrize(("params", "tasks"), [("bf_continue", 20), ("bf_max_job_array_resv=3", 3)])
def test_several_tasks_of_an_array_are_protected(params, tasks):
    site = SchedulingSite(f"SchedulerParameters={params}")
    site.run(4), site.submit(4, array=ArrayRequest(as_mask((1 << 30) - 1)))
    later = site.run(4, 5)
    assert site.plan.verdicts[later].start_s == site.now_s + 600 * (1 + tasks)


@pytest.mark.keys("SchedulerParameters.bf_one_resv_per_job")
@pytest.mark.parametrize("tier", [1, 2])
@pytest.mark.parametrize(("params", "state"), [("bf_continue", "PENDING"), ("bf_one_resv_per_job", "RUNNING")])
def test_job_reserves_nodes_in_each_partition_unless_limited_to_one(params, state, tier):
    site = SchedulingSite(
        f"SchedulerParameters={params}", f"PartitionName=a Nodes=n1 PriorityTier={tier}", "PartitionName=b Nodes=n2"
    )
    site.run(partition="a"), site.run(partition="b"), site.run(2, partitions=("a", "b"))
    assert site.states(site.run(1, 60, partition="b")) == state


@pytest.mark.keys("SchedulerParameters.bf_licenses")
@pytest.mark.parametrize(
    ("params", "states", "waits_s"), [("bf_continue", "RUNNING PENDING", None), ("bf_licenses", "PENDING RUNNING", 600)]
)
def test_bf_licenses_protects_a_job_that_waits_for_licenses(params, states, waits_s):
    site = SchedulingSite(f"SchedulerParameters={params}", "Licenses=sim:2", nodes=4)
    _, waiting = site.run(licenses="sim"), site.run(licenses="sim:2")
    assert site.states(site.run(1, 60, licenses="sim"), site.run(1, 5, licenses="sim")) == states
    assert (site.reason(waiting), site.plan.verdicts[waiting].start_s) == (
        "Licenses",
        site.now_s + waits_s if waits_s else 0,
    )


def test_bf_licenses_keeps_the_licenses_of_a_job_that_waits_for_nodes():
    site = SchedulingSite("SchedulerParameters=bf_licenses", "Licenses=sim:1")
    site.run(2, required_nodes="n1"), site.run(required_nodes="n1", licenses="sim")
    assert site.states(site.run(1, 60, licenses="sim"), site.run(1, 60)) == "PENDING RUNNING"


@pytest.mark.keys("SchedulerParameters.bf_busy_nodes")
@pytest.mark.parametrize(("params", "nodes"), [("bf_continue", ["n1", "n2"]), ("bf_busy_nodes", ["n2", "n3"])])
def test_bf_busy_nodes_keeps_idle_nodes_available(params, nodes):
    site = SchedulingSite(f"SchedulerParameters={params}", nodes=3)
    site.run(4, required_nodes="n[2-3]")
    waiting = site.run(4)
    assert site.cluster.names_in(site.plan.verdicts[waiting].nodes) == nodes
