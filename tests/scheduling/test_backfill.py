"""The words of SchedulerParameters."""

import pytest

from flurm.core.policy.terms import NO_RESERVE
from flurm.core.records.registry import CPU
from flurm.sched.plan import plan
from tests.scheduling.site import BOB, Site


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
