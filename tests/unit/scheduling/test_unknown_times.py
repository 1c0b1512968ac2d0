"""Forecasts that rest on a job without a time limit."""

from flurm.cli.jobs.plan import _format_forecast
from flurm.client.forecasts import has_unknown_start, list_open_runs
from flurm.console.forecast import forecast_schedule
from flurm.core.jobs.unknown_times import NOMINAL_LIMIT_S
from protocol.constants import JobState
from protocol.messages import JobInfo
from tests.support.core.configured_site import ConfiguredSite

WHOLE_NODE = {"partition": "lab", "min_cpus": 2, "num_tasks": 2}
NO_LIMIT = {"takes_max_time": True, **WHOLE_NODE}


def make_site():
    return ConfiguredSite("NodeName=g1 CPUs=2", "PartitionName=lab Nodes=g1 MaxTime=30-0")


def test_plan_has_no_dates_after_a_job_without_a_limit():
    site = make_site()
    site.start(time_limit_min=60, **WHOLE_NODE)
    site.submit(**NO_LIMIT)
    site.submit(time_limit_min=60, **WHOLE_NODE)
    lines = _format_forecast(forecast_schedule(site.cluster, site.now_s, 40, ())).splitlines()
    assert [line.count("unknown") for line in lines[1:]] == [0, 1, 2]


def test_plan_says_why_the_other_jobs_wait():
    site = make_site()
    site.submit(hold=True, **WHOLE_NODE)
    forecast = forecast_schedule(site.cluster, site.now_s, 1, ())
    assert forecast["reasons"] == {"JobHeldUser": 1} and _format_forecast(forecast).endswith("\n  1: held by its user")


def test_listing_has_unknown_starts_only_behind_such_a_job():
    running = JobInfo(job_state=JobState.RUNNING, start_time=1, time_limit=NOMINAL_LIMIT_S // 60, nodes="g1")
    starts = [(100, "g1"), (NOMINAL_LIMIT_S - 5, "g2"), (NOMINAL_LIMIT_S + 100, "g1"), (NOMINAL_LIMIT_S + 100, "g2")]
    pending = [JobInfo(job_state=JobState.PENDING, start_time=when, sched_nodes=node) for when, node in starts]
    assert [has_unknown_start(job, list_open_runs([running])) for job in pending] == [False, True, True, False]
