"""The words of SchedulerParameters."""

import pytest

from flurm.core.policy.terms import NO_RESERVE
from flurm.core.records.registry import CPU
from flurm.sched.forecast import will_run
from flurm.sched.plan import plan
from tests.scheduling.site import ALICE, BOB, Site, spec_of


def started(site, *jobs):
    return [jobs.index(each.job_id) for each in plan(site.cluster, jobs, site.now_s).starts]


@pytest.mark.keys("SchedulerParameters.bf_job_part_count_reserve")
@pytest.mark.parametrize(("depth", "state"), [(1, "RUNNING"), (2, "PENDING"), (0, "PENDING")])
def test_whether_the_second_that_waits_may_be_delayed(depth, state):
    site = Site(f"SchedulerParameters=bf_job_part_count_reserve={depth}")
    site.run(2, required_nodes="n1")
    site.run(2, required_nodes="n1")
    site.run(4)
    assert site.states(site.run(1, 60)) == state


@pytest.mark.keys(
    "SchedulerParameters.bf_window", "SchedulerParameters.bf_min_age_reserve", "SchedulerParameters.bf_min_prio_reserve"
)
@pytest.mark.parametrize(
    ("words", "qos", "expected"),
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
def test_who_is_promised_nothing_is_overtaken(words, qos, expected):
    site = Site(f"SchedulerParameters={words}", "PriorityWeightPartition=100")
    site.qos("q", **qos)
    site.run(2)
    wide = site.run(4, qos="q")
    site.wait(60)
    assert started(site, wide, site.submit(1, 60)) == expected


@pytest.mark.keys(
    "SchedulerParameters.bf_max_job_test", "SchedulerParameters.bf_max_job_part",
    "SchedulerParameters.bf_max_job_user", "SchedulerParameters.sched_max_job_start",
)  # fmt: skip
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("bf_continue", [1, 2, 3]),
        ("bf_max_job_test=2", [1]),
        ("bf_max_job_part=3", [1, 2]),
        ("bf_max_job_user=2", [1, 3]),
        ("sched_max_job_start=2", [1, 2]),
    ],
)
def test_how_many_are_tried_in_a_pass(words, expected):
    site = Site(f"SchedulerParameters={words}")
    site.run()
    assert started(site, site.submit(4), site.submit(1, 5), site.submit(1, 5), site.submit(1, 5, BOB)) == expected


@pytest.mark.keys("SchedulerParameters.assoc_limit_stop")
@pytest.mark.parametrize(("words", "expected"), [("bf_continue", [1]), ("assoc_limit_stop", [])])
def test_whether_a_job_behind_a_limit_holds_others_up(words, expected):
    site = Site(f"SchedulerParameters={words}", "AccountingStorageEnforce=limits")
    site.limit("physics", grp_tres={CPU: 4})
    site.run()
    assert started(site, site.submit(4), site.submit(1, 60)) == expected


def test_a_job_makes_do_with_the_time_until_a_promise():
    site = Site()
    site.run(2, 30)
    site.run(4)
    modest, greedy = site.run(1, 60, time_min_min=20), site.run(1, 60, time_min_min=31)
    assert (site.job(modest).time_limit_min, site.states(greedy)) == (30, "PENDING")


@pytest.mark.parametrize("depth", [1, 0])
def test_a_job_is_not_kept_out_of_its_second_partition_by_its_own_promise_in_the_first(depth):
    site = Site("PartitionName=small Nodes=n1 PriorityTier=2", f"SchedulerParameters=bf_job_part_count_reserve={depth}")
    site.run(1, 10, required_nodes="n1"), site.run(1, 30, required_nodes="n2")
    job = site.run(2, 20, partitions=("small", "debug"))
    assert (site.states(job), site.job(job).partition) == ("RUNNING", "debug")


@pytest.mark.parametrize(
    ("first", "second", "user", "waits_s"),
    [(2, None, BOB, 600), (None, 2, BOB, 600), (2, None, ALICE, 0), (None, 2, ALICE, 0), (None, None, BOB, 0)],
)
def test_a_forecast_waits_for_a_user_who_is_to_be_alone_on_the_node(first, second, user, waits_s):
    site = Site(nodes=1)
    site.run(exclusive=first)
    assert will_run(site.cluster, spec_of(user=user, exclusive=second), site.now_s).start_s == site.now_s + waits_s
