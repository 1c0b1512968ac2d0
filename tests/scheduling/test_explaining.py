"""Why a job waits, what the next days bring, and what a policy would have made of the past."""

import gzip

import pytest
from click.testing import CliRunner

from flurm.cli.simulate import command as simulate
from flurm.console.timetable import timetable
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.dependencies import parse
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Switch
from flurm.core.records.registry import CPU
from flurm.core.records.reservations import Wish
from flurm.simulation.workload.traces import NoTrace, Past, read
from protocol import messages as wire
from protocol.constants import MessageType
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, BOB, CONF, Site, spec_of


def busy(*lines):
    site = Site("AccountingStorageEnforce=limits", "PriorityWeightPartition=7", "Licenses=sim:1", *lines)
    site.limit("arts", grp_tres={CPU: 3})
    site.reserve("repair", 7200, flags="MAINT", nodes="ALL")
    site.run(2, 30, BOB, licenses="sim")
    return site


def test_each_cause_is_one_sentence_with_its_names_and_numbers(zone):
    zone("UTC0")
    site = busy()
    jobs = (
        site.run(2, user=BOB),
        site.run(4, user=BOB),
        site.run(4),
        site.run(3),
        site.run(1, 600),
        site.run(licenses="sim"),
    )
    assert [site.why(job) for job in jobs] == [
        "Job 2 is pending because account arts has the limit GrpTRES=cpu=3, with 2 already used, "
        "and the job needs 2 more.",
        "Job 3 cannot start as requested: it needs 4 (cpu), but account arts has the limit GrpTRES=cpu=3.",
        "Job 4 is next to start in partition debug, where 2 of 4 CPUs in service are idle, "
        "and is waiting for 4 CPUs and 400 MiB of memory; "
        "it is expected to start at 2030-03-17 18:17 UTC.",
        "Job 5 has priority 7 and is queued behind 1 job in partition debug; the first job in "
        "the queue has priority 7.",
        "Job 6 would overlap reservation repair, which lasts from 2030-03-17 19:47 to 2030-03-17 20:47 UTC "
        "(with --time=120 the job would end before the reservation starts); "
        "it is expected to start at 2030-03-17 20:47 UTC.",
        "Job 7 is waiting for the licenses sim (unused: 0 of sim).",
    ]


def forecast(site, **asked):
    """In how many minutes it would start; or why it would be refused."""
    record = description(user_id=ALICE, group_id=ALICE, **asked)
    found = site.ask(MessageType.REQUEST_JOB_WILL_RUN, record)
    return found.code if isinstance(found, Rejected) else (found[1].start_time - site.now_s) // 60


@pytest.mark.parametrize(
    ("asked", "refusal"),
    [
        ({"prefer": "nosuch"}, Refusal.INVALID_PREFER),
        ({"deadline": 1000}, Refusal.INVALID_TIME_LIMIT),
        ({"dependency": "afterok:99999"}, Refusal.DEPENDENCY),
        ({"dependency": "nonsense"}, Refusal.DEPENDENCY),
        ({"array_inx": "1-5000"}, Refusal.INVALID_ARRAY),
        ({"partition": "short", "time_limit": 6}, Refusal.INVALID_TIME_LIMIT),
    ],
)
def test_a_test_refuses_what_a_submission_would(asked, refusal):
    site = Site("EnforcePartLimits=ALL", "PartitionName=short Nodes=ALL MaxTime=5")
    assert forecast(site, **asked) is refusal


def test_a_test_waits_for_licenses():
    site = Site("Licenses=sim:3,other")
    site.run(1, 20, licenses="sim"), site.run(1, 10, licenses="sim")
    assert [forecast(site, licenses=each) for each in ("sim", "sim:2", "sim:3", "sim:3|other")] == [0, 10, 20, 0]


def test_a_test_waits_for_the_end_of_a_reservation_that_has_its_licenses():
    site = Site("Licenses=sim:2")
    site.reserve(minutes=20, flags="ANY_NODES", plain={"licenses": "sim:1"})
    site.run(1, 5, BOB, licenses="sim")
    assert [forecast(site, licenses=each, time_limit=1) for each in ("sim", "sim:2")] == [5, 20]
    assert forecast(site, licenses="sim:2", time_limit=1, begin_time=site.now_s + 1800) == 30


def test_a_test_promises_no_start_in_a_reservation_that_is_over_by_then():
    site = Site()
    site.reserve(minutes=30, nodes="ALL")
    found = [forecast(site, reservation="r", begin_time=site.now_s + 60 * minutes) for minutes in (20, 40)]
    assert found == [20, Refusal.RESERVATION_INVALID]


def test_a_test_refuses_an_array_of_heterogeneous_jobs_by_the_part_without_a_script():
    assert [forecast(Site(), array_inx="1-3", script=each) for each in ("#!/bin/sh", None)] == [
        0,
        Refusal.INVALID_ARRAY,
    ]


def test_a_test_knows_that_its_least_time_gets_a_job_in_before_a_reservation():
    site = busy()
    assert forecast(site, time_limit=600) > forecast(site, time_limit=600, time_min=10) == 0
    assert site.states(site.run(1, 600, time_min_min=10)) == "RUNNING"


def test_a_place_before_a_reservation_is_kept_for_a_job_that_is_content_with_it():
    site = Site()
    site.run(2, 20)
    site.reserve("repair", 3600, flags="MAINT", nodes="ALL")
    wide, narrow = site.run(4, 600, time_min_min=30), site.run(1, 50)
    assert (site.states(narrow), site.plan.verdicts[wide].start_s) == ("PENDING", site.now_s + 1200)
    site.wait(1260)
    assert site.states(wide) == "RUNNING"


def test_it_is_told_to_the_owner_and_without_what_is_private():
    site = busy("PrivateData=reservations")
    asked = MessageType.REQUEST_JOB_WILL_RUN, wire.JobDescription(job_id=site.run(1, 600, BOB))
    assert site.ask(*asked, ALICE).code is Refusal.ACCESS_DENIED
    assert ["repair" in site.ask(*asked, uid)[1].job_submit_user_msg for uid in (0, BOB)] == [True, False]


def test_the_timetable_knows_limits_and_reservations(zone):
    zone("UTC0")
    site = busy()
    site.run(2, user=BOB), site.run(1, 600), site.run(4, user=BOB)
    found = timetable(site.cluster, site.now_s, 7, ())
    assert [(row["job"], row["start"][11:16]) for row in found["rows"]] == [
        ("1", "17:47"), ("2", "18:17"), ("reserved", "19:47"), ("3", "20:47"),
    ]  # fmt: skip
    assert found["waiting"] == 1


@pytest.mark.parametrize(
    ("start_s", "offset_s", "starts"),
    [
        (1932534000, 3600, ["03-29 08:00+01:00", "03-30 08:00+02:00", "03-31 08:00+02:00"]),
        (1950674400, 7200, ["10-25 08:00+02:00", "10-26 08:00+01:00", "10-27 08:00+01:00"]),
        (1932514200, 3600, ["03-29 02:30+01:00", "03-30 03:30+02:00", "03-31 02:30+02:00"]),
    ],
)
def test_the_timetable_has_a_daily_reservation_at_its_hour_after_the_clocks_change(zone, start_s, offset_s, starts):
    zone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = Site()
    wish = Wish(
        start_s,
        duration_s=600,
        utc_offset_s=offset_s,
        flags=("DAILY",),
        nodes="n1",
        lists={"users": ("root",)},
        uids={"root": 0},
    )
    site.do(c.Reserve(0, "daily", wish, True, now_s=site.now_s))
    assert [row["start"][5:] for row in timetable(site.cluster, start_s - 7200, 3, ())["rows"]] == starts


def test_the_timetable_goes_straight_to_a_begin_time_and_to_the_end_of_what_is_waited_for():
    site = Site("AccountingStorageEnforce=limits")
    site.limit("arts", grp_tres={CPU: 1})
    site.run(2, user=BOB)
    first = site.run(begin_s=(begin_s := site.now_s + 7000))
    second = site.do(c.SubmitJob(spec_of(), dependencies=parse(f"afterok:{first}"), now_s=site.now_s)).job_id
    moments = [*site.moments(until_s=begin_s)]
    assert (moments[1:], site.states(first, second)) == ([begin_s], "RUNNING PENDING")
    site.wait(600)
    assert site.job(second).start_s == begin_s + 600


def test_a_begin_time_that_is_far_is_told_by_the_calendar(zone):
    zone("UTC0")
    site = Site()
    assert (
        site.why(site.run(begin_s=site.now_s + 5 * 86400))
        == "Job 1 is not eligible to start before 2030-03-22 17:47 UTC."
    )


def swf(*jobs):
    return "; a comment\n" + "".join(
        f"1 {at} 0 {run} {cpus} -1 -1 -1 {run} -1 1 {user} 1 -1 1 1 -1 -1\n" for at, run, cpus, user in jobs
    )


@pytest.mark.parametrize(
    ("scheduler", "waited", "used"), [("builtin", "0:10:00", "66.7"), ("backfill", "0:03:20", "100.0")]
)
def test_a_workload_shows_what_a_policy_is_worth(tmp_path, scheduler, waited, used):
    (tmp_path / "slurm.conf").write_text(CONF.format(nodes=2, cpus=2) + f"SchedulerType=sched/{scheduler}\n")
    (tmp_path / "w").write_text(swf((0, 600, 2, 1), (0, 600, 4, 1), (0, 600, 2, 2), (0, 60, 99, 2), (0, -1, 1, 2)))
    words = ["--workload", str(tmp_path / "w"), "--config", str(tmp_path / "slurm.conf"), "--shares", "u1=3"]
    said = CliRunner().invoke(simulate, words, catch_exceptions=False).output
    assert all(each in said for each in ("excluding 1 ", "3 done, 1 refused", f"{waited} on", f"{used} % of 4")), said


@pytest.mark.parametrize(
    "data",
    [
        gzip.compress(swf((60, 90, 2, 1)).encode()),
        "JobID|User|Account|Submit|Elapsed|Timelimit|NCPUS\r\n7|u1|g1|1970-01-01T00:01:00|00:01:30|01:30|2\r\n"
        "7.batch||g1|1970-01-01T00:01:00|00:01:30||2\r\n".encode("utf-16"),
        b"User Account Submit Elapsed Timelimit NCPUS\n---- ------- ------ ------- --------- -----\n"
        b"  u1      g1     60   01:30     01:30     2\n",
    ],
    ids=["swf", "parsable", "columns"],
)
def test_the_forms_of_a_workload(tmp_path, data):
    (tmp_path / "w").write_bytes(data)
    assert read(tmp_path / "w") == ([Past(60, 90, 2, 90, "u1", "g1")], 0)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "no job"),
        (";\n1 2 3\n", "line 2"),
        ("JobID|State\n1|X\n", "no column submit"),
        ("JobID|Submit|Elapsed|NCPUS\n1.0|5|00:10|1\n", "only steps"),
        (swf((0, "inf", 1, 1)), "line 2"),
    ],
)
def test_what_is_no_workload_is_refused_with_its_line(tmp_path, text, complaint):
    (tmp_path / "w").write_text(text)
    with pytest.raises(NoTrace, match=complaint):
        read(tmp_path / "w")


def test_a_small_job_that_waits_among_idle_cpus_is_said_to_want_a_node_for_itself():
    site = Site()
    first = site.run(1)
    node = site.cluster.jobs[first].node_names[0]
    assert f", on {node}, with exclusive use of its nodes" in site.why(site.run(1, required_nodes=node, exclusive=0))


@pytest.mark.parametrize(("left", "count"), [("sim:1", 1), ("other:2", 0)])
def test_a_job_is_told_that_its_licenses_have_become_too_few(left, count):
    site = Site("Licenses=sim:2")
    job = site.submit(licenses="sim:2")
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(licenses=left))
    site.wait()
    assert (
        site.why(job)
        == f"Job 1 cannot start as requested: it needs the licenses sim:2, but the cluster has {count} of license sim."
    )


LEAVES = Switch("a", 0, "n[1-2]"), Switch("b", 0, "n[3-4]")
TREE = (*LEAVES, Switch("top", 1, "n[1-4]", "a,b"))


@pytest.mark.parametrize(
    ("switches", "asked", "said"),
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
def test_a_job_that_waits_beside_idle_nodes_is_told_of_the_topology(switches, asked, said):
    site = Site(nodes=4)
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(switches=switches))
    for name in ("n1", "n3"):
        site.run(2, required_nodes=name)
    assert said in site.why(site.run(4, **{"min_nodes": 2} | asked))
