"""Tests for pending job explanations, `--test-only`, schedule forecasts and workload simulation."""

import gzip

import pytest
from click.testing import CliRunner

from flurm.cli.debug.simulate import command as simulate
from flurm.console.forecast import forecast_schedule
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.dependencies import parse
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Switch
from flurm.core.records.registry import CPU
from flurm.core.records.reservations import ReservationRequest
from flurm.simulation.workload.traces import InvalidTraceError, TraceJob, read_trace
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import ALICE, BOB, CONF, SchedulingSite, make_spec


def busy_site(*lines):
    """Build a cluster with a CPU limit, a maintenance reservation and a running job that holds a license."""
    site = SchedulingSite("AccountingStorageEnforce=limits", "PriorityWeightPartition=7", "Licenses=sim:1", *lines)
    site.set_limits("arts", grp_tres={CPU: 3})
    site.reserve("repair", 7200, flags="MAINT", nodes="ALL")
    site.run(2, 30, BOB, licenses="sim")
    return site


def test_explanation_gives_names_and_numbers_for_each_cause(set_timezone):
    set_timezone("UTC0")
    site = busy_site()
    jobs = (
        site.run(2, user=BOB),
        site.run(4, user=BOB),
        site.run(4),
        site.run(3),
        site.run(1, 600),
        site.run(licenses="sim"),
    )
    assert [site.explain(job) for job in jobs] == [
        "Job 2 is pending because account arts has the limit GrpTRES=cpu=3, with 2 already used, "
        "and the job needs 2 more.",
        "Job 3 cannot start as requested: it needs 4 (cpu), but account arts has the limit GrpTRES=cpu=3.",
        "Job 4 is next to start in partition debug, where 2 of 4 CPUs in service are idle, "
        "and is waiting for 4 CPUs and 400 MiB of memory; "
        "it is expected to start at 2030-03-17 18:17 UTC.",
        "Job 5 has priority 7 and is queued behind 1 job in partition debug; the first job in "
        "the queue has priority 7; it is expected to start at 2030-03-17 18:27 UTC.",
        "Job 6 would overlap reservation repair, which lasts from 2030-03-17 19:47 to 2030-03-17 20:47 UTC "
        "(with --time=120 the job would end before the reservation starts); "
        "it is expected to start at 2030-03-17 20:47 UTC.",
        "Job 7 is waiting for the licenses sim (unused: 0 of sim).",
    ]


def will_run_minutes(site, **options):
    """Send a will-run request and return the minutes until the start, or the error code."""
    record = make_job_description(user_id=ALICE, group_id=ALICE, **options)
    result = site.send_rpc(MessageType.REQUEST_JOB_WILL_RUN, record)
    return result.code if isinstance(result, Rejected) else (result[1].start_time - site.now_s) // 60


@pytest.mark.parametrize(
    ("options", "refusal"),
    [
        ({"prefer": "nosuch"}, Refusal.INVALID_PREFER),
        ({"deadline": 1000}, Refusal.INVALID_TIME_LIMIT),
        ({"dependency": "afterok:99999"}, Refusal.DEPENDENCY),
        ({"dependency": "nonsense"}, Refusal.DEPENDENCY),
        ({"array_inx": "1-5000"}, Refusal.INVALID_ARRAY),
        ({"partition": "short", "time_limit": 6}, Refusal.INVALID_TIME_LIMIT),
    ],
)
def test_will_run_rejects_same_requests_as_submit(options, refusal):
    site = SchedulingSite("EnforcePartLimits=ALL", "PartitionName=short Nodes=ALL MaxTime=5")
    assert will_run_minutes(site, **options) is refusal


def test_will_run_waits_for_licenses():
    site = SchedulingSite("Licenses=sim:3,other")
    site.run(1, 20, licenses="sim"), site.run(1, 10, licenses="sim")
    assert [will_run_minutes(site, licenses=request) for request in ("sim", "sim:2", "sim:3", "sim:3|other")] == [
        0,
        10,
        20,
        0,
    ]


def test_will_run_waits_for_reserved_licenses():
    site = SchedulingSite("Licenses=sim:2")
    site.reserve(minutes=20, flags="ANY_NODES", plain={"licenses": "sim:1"})
    site.run(1, 5, BOB, licenses="sim")
    assert [will_run_minutes(site, licenses=request, time_limit=1) for request in ("sim", "sim:2")] == [5, 20]
    assert will_run_minutes(site, licenses="sim:2", time_limit=1, begin_time=site.now_s + 1800) == 30


def test_will_run_rejects_begin_time_after_reservation_end():
    site = SchedulingSite()
    site.reserve(minutes=30, nodes="ALL")
    result = [will_run_minutes(site, reservation="r", begin_time=site.now_s + 60 * minutes) for minutes in (20, 40)]
    assert result == [20, Refusal.RESERVATION_INVALID]


def test_will_run_rejects_array_on_hetjob_component_without_script():
    assert [will_run_minutes(SchedulingSite(), array_inx="1-3", script=script) for script in ("#!/bin/sh", None)] == [
        0,
        Refusal.INVALID_ARRAY,
    ]


def test_will_run_uses_time_min_to_fit_before_reservation():
    site = busy_site()
    assert will_run_minutes(site, time_limit=600) > will_run_minutes(site, time_limit=600, time_min=10) == 0
    assert site.states(site.run(1, 600, time_min_min=10)) == "RUNNING"


def test_backfill_reserves_gap_before_maintenance_for_time_min_job():
    site = SchedulingSite()
    site.run(2, 20)
    site.reserve("repair", 3600, flags="MAINT", nodes="ALL")
    wide, narrow = site.run(4, 600, time_min_min=30), site.run(1, 50)
    assert (site.states(narrow), site.plan.verdicts[wide].start_s) == ("PENDING", site.now_s + 1200)
    site.wait(1260)
    assert site.states(wide) == "RUNNING"


def test_explanation_respects_ownership_and_private_data():
    site = busy_site("PrivateData=reservations")
    request = MessageType.REQUEST_JOB_WILL_RUN, wire.JobDescription(job_id=site.run(1, 600, BOB))
    assert site.send_rpc(*request, ALICE).code is Refusal.ACCESS_DENIED
    assert ["repair" in site.send_rpc(*request, uid)[1].job_submit_user_msg for uid in (0, BOB)] == [True, False]


def test_schedule_forecast_respects_limits_and_reservations(set_timezone):
    set_timezone("UTC0")
    site = busy_site()
    site.run(2, user=BOB), site.run(1, 600), site.run(4, user=BOB)
    result = forecast_schedule(site.cluster, site.now_s, 7, ())
    assert [(row["job"], row["start"][11:16]) for row in result["rows"]] == [
        ("1", "17:47"), ("2", "18:17"), ("reserved", "19:47"), ("3", "20:47"),
    ]  # fmt: skip
    assert result["waiting"] == 1


@pytest.mark.parametrize(
    ("start_s", "offset_s", "starts"),
    [
        (1932534000, 3600, ["03-29 08:00+01:00", "03-30 08:00+02:00", "03-31 08:00+02:00"]),
        (1950674400, 7200, ["10-25 08:00+02:00", "10-26 08:00+01:00", "10-27 08:00+01:00"]),
        (1932514200, 3600, ["03-29 02:30+01:00", "03-30 03:30+02:00", "03-31 02:30+02:00"]),
    ],
)
def test_schedule_forecast_keeps_daily_reservation_hour_across_dst(set_timezone, start_s, offset_s, starts):
    set_timezone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = SchedulingSite()
    request = ReservationRequest(
        start_s,
        duration_s=600,
        utc_offset_s=offset_s,
        flags=("DAILY",),
        nodes="n1",
        lists={"users": ("root",)},
        uids={"root": 0},
    )
    site.execute(c.SetReservation(0, "daily", request, True, now_s=site.now_s))
    assert [row["start"][5:] for row in forecast_schedule(site.cluster, start_s - 7200, 3, ())["rows"]] == starts


def test_schedule_forecast_skips_to_begin_time_and_dependency_end():
    site = SchedulingSite("AccountingStorageEnforce=limits")
    site.set_limits("arts", grp_tres={CPU: 1})
    site.run(2, user=BOB)
    first = site.run(begin_s=(begin_s := site.now_s + 7000))
    second = site.execute(c.SubmitJob(make_spec(), dependencies=parse(f"afterok:{first}"), now_s=site.now_s)).job_id
    event_times = [*site.iter_event_times(until_s=begin_s)]
    assert (event_times[1:], site.states(first, second)) == ([begin_s], "RUNNING PENDING")
    site.wait(600)
    assert site.job(second).start_s == begin_s + 600


def test_distant_begin_time_is_shown_as_date(set_timezone):
    set_timezone("UTC0")
    site = SchedulingSite()
    assert (
        site.explain(site.run(begin_s=site.now_s + 5 * 86400))
        == "Job 1 is not eligible to start before 2030-03-22 17:47 UTC."
    )


def format_swf(*jobs):
    """Format (submit time, run time, CPUs, user) tuples in the Standard Workload Format."""
    return "; a comment\n" + "".join(
        f"1 {submit_s} 0 {run_s} {cpus} -1 -1 -1 {run_s} -1 1 {user} 1 -1 1 1 -1 -1\n"
        for submit_s, run_s, cpus, user in jobs
    )


@pytest.mark.parametrize(
    ("scheduler", "wait_time", "utilization"), [("builtin", "0:10:00", "66.7"), ("backfill", "0:03:20", "100.0")]
)
def test_simulate_reports_wait_time_and_utilization(tmp_path, scheduler, wait_time, utilization):
    (tmp_path / "slurm.conf").write_text(CONF.format(nodes=2, cpus=2) + f"SchedulerType=sched/{scheduler}\n")
    (tmp_path / "w").write_text(
        format_swf((0, 600, 2, 1), (0, 600, 4, 1), (0, 600, 2, 2), (0, 60, 99, 2), (0, -1, 1, 2))
    )
    args = ["--workload", str(tmp_path / "w"), "--config", str(tmp_path / "slurm.conf"), "--shares", "u1=3"]
    output = CliRunner().invoke(simulate, args, catch_exceptions=False).output
    assert all(
        fragment in output
        for fragment in ("excluding 1 ", "3 done, 1 refused", f"{wait_time} on", f"{utilization} % of 4")
    ), output


@pytest.mark.parametrize(
    "data",
    [
        gzip.compress(format_swf((60, 90, 2, 1)).encode()),
        "JobID|User|Account|Submit|Elapsed|Timelimit|NCPUS\r\n7|u1|g1|1970-01-01T00:01:00|00:01:30|01:30|2\r\n"
        "7.batch||g1|1970-01-01T00:01:00|00:01:30||2\r\n".encode("utf-8-sig"),
        b"User Account Submit Elapsed Timelimit NCPUS\n---- ------- ------ ------- --------- -----\n"
        b"  u1      g1     60   01:30     01:30     2\n",
    ],
    ids=["swf", "parsable", "columns"],
)
def test_workload_formats_are_parsed(tmp_path, data):
    (tmp_path / "w").write_bytes(data)
    assert read_trace(tmp_path / "w") == ([TraceJob(60, 90, 2, 90, "u1", "g1")], 0)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no job"),
        ("J\0o\0b\0", "not UTF-8"),
        (";\n1 2 3\n", "line 2"),
        ("JobID|State\n1|X\n", "no column submit"),
        ("JobID|Submit|Elapsed|NCPUS\n1.0|5|00:10|1\n", "only steps"),
        (format_swf((0, "inf", 1, 1)), "line 2"),
    ],
)
def test_invalid_workload_is_rejected_with_cause(tmp_path, text, message):
    (tmp_path / "w").write_text(text)
    with pytest.raises(InvalidTraceError, match=message):
        read_trace(tmp_path / "w")


def test_explanation_mentions_exclusive_request():
    site = SchedulingSite()
    first = site.run(1)
    node = site.cluster.jobs[first].node_names[0]
    assert f", on {node}, with exclusive use of its nodes" in site.explain(
        site.run(1, required_nodes=node, exclusive=0)
    )


@pytest.mark.parametrize(("configured", "count"), [("sim:1", 1), ("other:2", 0)])
def test_explanation_mentions_reduced_license_count(configured, count):
    site = SchedulingSite("Licenses=sim:2")
    job = site.submit(licenses="sim:2")
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(licenses=configured))
    site.wait()
    assert (
        site.explain(job)
        == f"Job 1 cannot start as requested: it needs the licenses sim:2, but the cluster has {count} of license sim."
    )


LEAVES = Switch("a", 0, "n[1-2]"), Switch("b", 0, "n[3-4]")
TREE = (*LEAVES, Switch("top", 1, "n[1-4]", "a,b"))


@pytest.mark.parametrize(
    ("switches", "options", "expected"),
    [
        (LEAVES, {}, "400 MiB of memory, on nodes that share a switch"),
        (TREE, {"req_switch": 1, "wait_for_switch_s": 3000}, "400 MiB of memory, on at most 1 of the leaf switches"),
        (
            tuple(each.with_(block_size=2) for each in LEAVES),
            {},
            "400 MiB of memory, in as few topology blocks as possible",
        ),
        (TREE, {"exclusive": 0, "min_nodes": 3}, "with exclusive use of its nodes; "),
    ],
)
def test_explanation_mentions_topology(switches, options, expected):
    site = SchedulingSite(nodes=4)
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(switches=switches))
    for name in ("n1", "n3"):
        site.run(2, required_nodes=name)
    assert expected in site.explain(site.run(4, **{"min_nodes": 2} | options))
