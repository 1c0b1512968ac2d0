"""Tests for scrontab schedules and permissions."""

import time

import pytest

from flurm.bridge.jobs.crontabs import parse_cron_entry
from flurm.bridge.jobs.job_submit_targets import plugin_targets
from flurm.client.errors import CommandError
from flurm.client.scrontab.parser import parse_crontab
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import KillFlag, MessageType
from protocol.errno import Errno
from protocol.wire import Bits
from tests.support.scheduling.site import ALICE, BOB, SCRON_ENABLED, UPDATE_CRONTAB, SchedulingSite, crontab_request


@pytest.mark.parametrize(
    ("schedule", "days", "starts"),
    [
        ("*/20 3 18 * *", 2, "03-18 03:00, 03-18 03:20, 03-18 03:40"),
        ("0 0 19 * fri", 6, "03-19 00:00, 03-22 00:00"),
        ("0 0 * * 7", 8, "03-24 00:00"),
        ("30 2 31 mar *", 20, "03-31 03:30"),
        ("30 2 27 10 *", 300, "10-27 02:30"),
        ("0 0 29 2 *", 1000, "02-29 00:00"),
    ],
)
def test_entry_runs_once_per_match_across_dst(set_timezone, schedule, days, starts):
    set_timezone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = SchedulingSite(SCRON_ENABLED)
    site.send_rpc(UPDATE_CRONTAB, crontab_request(f"#SCRON -t 1\n{schedule} true\n"))
    site.wait(days * 24 * 3600)
    assert ", ".join(time.strftime("%m-%d %H:%M", time.localtime(run.start_s)) for run in site.runs) == starts


@pytest.mark.parametrize(("day", "days", "hours"), [("27 10", 300, 25), ("31 3", 20, 23), ("1 4", 20, 24)])
def test_hourly_entry_keeps_its_interval_across_dst(set_timezone, day, days, hours):
    set_timezone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = SchedulingSite(SCRON_ENABLED)
    site.send_rpc(UPDATE_CRONTAB, crontab_request(f"#SCRON -t 1\n10,40 * {day} * true\n"))
    site.wait(days * 24 * 3600)
    starts_s = [run.start_s for run in site.runs]
    assert starts_s == [starts_s[0] + 1800 * number for number in range(2 * hours)]


def test_job_recurs_after_failover_at_its_end():
    site = SchedulingSite(SCRON_ENABLED)
    (job,) = site.send_rpc(UPDATE_CRONTAB, crontab_request("* * * * * true\n")).job_ids
    site.wait(60)
    site.execute(c.BatchEnded(job, "n1", 256, now_s=site.now_s))
    site.execute(c.PurgeJobs((job,), now_s=site.now_s))
    site.cluster = snapshot.load(snapshot.dump(site.cluster))
    site.wait(60)
    assert (site.states(job), site.job(job).restarts) == ("RUNNING", 1)


def test_crontab_is_replaced_atomically():
    site = SchedulingSite(SCRON_ENABLED, "AccountingStorageEnforce=limits")
    site.set_limits("physics", max_submit_jobs=1)
    (old,) = site.send_rpc(UPDATE_CRONTAB, crontab_request("@daily true\n")).job_ids
    assert site.send_rpc(UPDATE_CRONTAB, crontab_request("@daily a\n@daily b\n")).lines == (2, 2)
    assert (
        site.send_rpc(UPDATE_CRONTAB, crontab_request("0 0 31 2 * a\n"))[1].err_msg
        == "the crontab schedule never matches a valid date"
    )
    assert site.job(old).is_recurring
    assert (
        site.states(old, *site.send_rpc(UPDATE_CRONTAB, crontab_request("@daily c\n")).job_ids) == "CANCELLED PENDING"
    )


@pytest.mark.keys("ScronParameters.enable")
def test_crontab_is_owner_only_and_passes_job_submit_plugins():
    assert SchedulingSite().send_rpc(UPDATE_CRONTAB, crontab_request("@daily true\n")).code is Refusal.UNSPECIFIED
    site, request = (
        SchedulingSite(SCRON_ENABLED, "JobSubmitPlugins=require_timelimit"),
        crontab_request("@daily true\n"),
    )
    assert site.send_rpc(UPDATE_CRONTAB, request, BOB).code is Refusal.USER_ID_MISSING
    assert len(plugin_targets(UPDATE_CRONTAB, request, site.context(ALICE))) == 1
    request.jobs.job_req_list[0].user_id = 0
    assert site.job(*site.send_rpc(UPDATE_CRONTAB, request).job_ids).spec.user_id == ALICE
    request.gid = 0
    assert site.send_rpc(UPDATE_CRONTAB, request)[1].return_code == Errno.ESLURM_GROUP_ID_MISSING
    _, response = site.send_rpc(MessageType.REQUEST_CRONTAB, wire.CrontabRequest(ALICE), BOB)
    assert response.return_code == Errno.ESLURM_USER_ID_MISSING


@pytest.mark.keys("ScronParameters.explicit_scancel")
def test_explicit_scancel_requires_cron_flag():
    site = SchedulingSite(f"{SCRON_ENABLED},explicit_scancel")
    site.send_rpc(UPDATE_CRONTAB, crontab_request("@daily true\n"))
    plain, with_cron_flag = (wire.KillStep(sjob_id="1", signal=9, flags=flags) for flags in (0, int(KillFlag.CRON)))
    assert site.send_rpc(MessageType.REQUEST_KILL_JOB, plain).code is Refusal.CANNOT_CANCEL_CRON_JOB
    assert site.send_rpc(MessageType.REQUEST_KILL_JOB, with_cron_flag) == Done()


@pytest.mark.parametrize(
    "line", ["61 * * * * a", "* * * * a", "@often a", "5-1 * * * * a", "*/0 * * * * a", "#SCRON --no"]
)
def test_syntax_error_names_line(line):
    with pytest.raises(CommandError, match="line 2: "):
        crontab_request(f"A=b\n{line}\n")


@pytest.mark.parametrize(("weekdays", "mask"), [("7", 0x01), ("5-7", 0x61), ("*/2", 0x2B)])
def test_entry_encoding_matches_slurm_scrontab(weekdays, mask):
    """This matches 24.11. slurmctld rejects other bitmap sizes and only accepts 0 for Sunday."""
    entry = next(parse_crontab(f"0 0 1 1 {weekdays} true", "/tmp")).crontab_entry
    sent = entry.minute, entry.hour, entry.day_of_month, entry.month, entry.day_of_week
    assert sent == (Bits(61, 1), Bits(25, 1), Bits(32, 2), Bits(13, 2), Bits(8, mask))


def test_weekday_7_means_sunday():
    assert parse_cron_entry(wire.CronEntry(1, day_of_week=Bits(8, 1 << 7))).weekdays & 1
