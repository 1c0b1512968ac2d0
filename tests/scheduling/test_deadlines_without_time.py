"""A job with a deadline and no time limit runs until its deadline at most, and needs room for no longer."""

import pytest

from flurm.sched.forecast import will_run
from tests.scheduling.site import Site, spec_of

HOUR_S = 3600


def before_maintenance(*lines: str) -> Site:
    site = Site(*lines)
    site.reserve(in_s=2 * HOUR_S, flags="MAINT", nodes="ALL", lists={"users": ("root",)}, uids={"root": 0})
    return site


@pytest.mark.parametrize("policy", ["sched/backfill", "sched/builtin"])
@pytest.mark.parametrize("partition", ["debug", "day"])
def test_it_starts_before_a_maintenance_that_is_behind_its_deadline(policy, partition):
    site = before_maintenance(f"SchedulerType={policy}", "PartitionName=day Nodes=ALL MaxTime=1-0")
    job = site.run(minutes=None, partition=partition, deadline_s=site.now_s + HOUR_S)
    assert (site.states(job), site.job(job).time_limit_min) == ("RUNNING", 60)


def test_its_like_with_a_later_deadline_or_none_wait():
    site = before_maintenance()
    ids = [site.submit(minutes=None, deadline_s=each and site.now_s + each) for each in (0, 3 * HOUR_S, HOUR_S, 0)]
    site.wait()
    assert site.states(*ids) == "PENDING PENDING RUNNING PENDING"


def test_it_fills_a_gap_before_a_wider_job():
    site = Site()
    site.run(2, 120)
    wide, job = site.run(4), site.run(minutes=None, deadline_s=site.now_s + HOUR_S)
    assert site.states(wide, job) == "PENDING RUNNING"


def test_a_forecast_says_so():
    site = before_maintenance()
    spec = spec_of(minutes=None, deadline_s=site.now_s + HOUR_S)
    assert will_run(site.cluster, spec, site.now_s).start_s == site.now_s


def test_it_starts_in_its_reservation_though_that_ends_before_the_deadline():
    site = Site()
    site.reserve(nodes="ALL")
    assert site.states(site.run(minutes=None, reservation="r", deadline_s=site.now_s + 3 * HOUR_S)) == "RUNNING"


def test_it_gets_the_nodes_that_it_prefers():
    site = before_maintenance("NodeName=n3 CPUs=2 RealMemory=1000 Features=big")
    job = site.run(minutes=None, prefer="big", deadline_s=site.now_s + HOUR_S)
    assert site.job(job).node_names == ("n3",)


@pytest.mark.parametrize(("most", "left", "minutes"), [(600, 60, 60), (20, 60, 20), (20, 10, 10)])
def test_the_longest_time_of_its_account_is_not_taken_for_what_it_needs(most, left, minutes):
    site = before_maintenance("AccountingStorageEnforce=limits")
    site.limit("physics", max_wall_pj=most)
    job = site.run(minutes=None, deadline_s=site.now_s + 60 * left)
    assert (site.states(job), site.job(job).time_limit_min) == ("RUNNING", minutes)


def test_under_such_a_limit_it_is_not_held_back_by_its_like():
    site = before_maintenance("AccountingStorageEnforce=limits")
    site.limit("physics", max_wall_pj=600)
    ids = [site.submit(minutes=None, deadline_s=each and site.now_s + each) for each in (0, 3 * HOUR_S, HOUR_S, 0)]
    site.wait()
    assert site.states(*ids) == "PENDING PENDING RUNNING PENDING"
