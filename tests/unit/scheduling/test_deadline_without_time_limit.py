"""A job with a deadline but no time limit needs resources, and runs, only until its deadline."""

import pytest

from flurm.sched.diagnostics.will_run import will_run
from tests.support.scheduling.site import SchedulingSite, make_spec

HOUR_S = 3600


def site_with_maintenance(*lines: str) -> SchedulingSite:
    """Build a cluster with a maintenance reservation that starts in two hours."""
    site = SchedulingSite(*lines)
    site.reserve(in_s=2 * HOUR_S, flags="MAINT", nodes="ALL", lists={"users": ("root",)}, uids={"root": 0})
    return site


@pytest.mark.parametrize("policy", ["sched/backfill", "sched/builtin"])
@pytest.mark.parametrize("partition", ["debug", "day"])
def test_job_starts_if_deadline_precedes_maintenance(policy, partition):
    site = site_with_maintenance(f"SchedulerType={policy}", "PartitionName=day Nodes=ALL MaxTime=1-0")
    job = site.run(minutes=None, partition=partition, deadline_s=site.now_s + HOUR_S)
    assert (site.states(job), site.job(job).time_limit_min) == ("RUNNING", 60)


def test_equivalent_jobs_with_later_or_no_deadline_pend():
    site = site_with_maintenance()
    ids = [
        site.submit(minutes=None, deadline_s=offset_s and site.now_s + offset_s)
        for offset_s in (0, 3 * HOUR_S, HOUR_S, 0)
    ]
    site.wait()
    assert site.states(*ids) == "PENDING PENDING RUNNING PENDING"


def test_job_backfills_before_wider_job():
    site = SchedulingSite()
    site.run(2, 120)
    wide, job = site.run(4), site.run(minutes=None, deadline_s=site.now_s + HOUR_S)
    assert site.states(wide, job) == "PENDING RUNNING"


def test_forecast_uses_deadline_as_time_limit():
    site = site_with_maintenance()
    spec = make_spec(minutes=None, deadline_s=site.now_s + HOUR_S)
    assert will_run(site.cluster, spec, site.now_s).start_s == site.now_s


def test_job_starts_in_reservation_that_ends_before_deadline():
    site = SchedulingSite()
    site.reserve(nodes="ALL")
    assert site.states(site.run(minutes=None, reservation="r", deadline_s=site.now_s + 3 * HOUR_S)) == "RUNNING"


def test_job_gets_preferred_nodes():
    site = site_with_maintenance("NodeName=n3 CPUs=2 RealMemory=1000 Features=big")
    job = site.run(minutes=None, prefer="big", deadline_s=site.now_s + HOUR_S)
    assert site.job(job).node_names == ("n3",)


@pytest.mark.parametrize(("max_wall_min", "deadline_min", "minutes"), [(600, 60, 60), (20, 60, 20), (20, 10, 10)])
def test_time_limit_is_minimum_of_max_wall_and_deadline(max_wall_min, deadline_min, minutes):
    site = site_with_maintenance("AccountingStorageEnforce=limits")
    site.set_limits("physics", max_wall_pj=max_wall_min)
    job = site.run(minutes=None, deadline_s=site.now_s + 60 * deadline_min)
    assert (site.states(job), site.job(job).time_limit_min) == ("RUNNING", minutes)


def test_equivalent_jobs_do_not_block_job_under_max_wall():
    site = site_with_maintenance("AccountingStorageEnforce=limits")
    site.set_limits("physics", max_wall_pj=600)
    ids = [
        site.submit(minutes=None, deadline_s=offset_s and site.now_s + offset_s)
        for offset_s in (0, 3 * HOUR_S, HOUR_S, 0)
    ]
    site.wait()
    assert site.states(*ids) == "PENDING PENDING RUNNING PENDING"
