"""Jobs that recur: when, and for whom."""

import time

import pytest

from flurm.bridge.jobs.crontabs import recurrence_of
from flurm.bridge.jobs.hooked import to_look_at
from flurm.client.errors import CommandError
from flurm.client.scrontab.table import jobs_of
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import KillFlag, MessageType
from protocol.errno import Errno
from protocol.wire import Bits
from tests.scheduling.site import ALICE, BOB, Site

ON, WRITE = "ScronParameters=enable", MessageType.REQUEST_UPDATE_CRONTAB


def crontab(text, owner=ALICE):
    return wire.CrontabUpdateRequest(text, wire.JobDescriptionList([*jobs_of(text, "/tmp")]), owner, owner)


@pytest.mark.parametrize(
    ("when", "days", "starts"),
    [
        ("*/20 3 18 * *", 2, "03-18 03:00, 03-18 03:20, 03-18 03:40"),
        ("0 0 19 * fri", 6, "03-19 00:00, 03-22 00:00"),
        ("0 0 * * 7", 8, "03-24 00:00"),
        ("30 2 31 mar *", 20, "03-31 03:30"),
        ("30 2 27 10 *", 300, "10-27 02:30"),
        ("0 0 29 2 *", 1000, "02-29 00:00"),
    ],
)
def test_an_entry_runs_at_its_times_once_each_also_when_the_clocks_change(zone, when, days, starts):
    zone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = Site(ON)
    site.ask(WRITE, crontab(f"#SCRON -t 1\n{when} true\n"))
    site.wait(days * 24 * 3600)
    assert ", ".join(time.strftime("%m-%d %H:%M", time.localtime(run.start_s)) for run in site.runs) == starts


@pytest.mark.parametrize(("day", "days", "hours"), [("27 10", 300, 25), ("31 3", 20, 23), ("1 4", 20, 24)])
def test_an_entry_for_every_hour_keeps_its_pace_when_the_clocks_change(zone, day, days, hours):
    zone("CET-1CEST,M3.5.0,M10.5.0/3")
    site = Site(ON)
    site.ask(WRITE, crontab(f"#SCRON -t 1\n10,40 * {day} * true\n"))
    site.wait(days * 24 * 3600)
    starts_s = [run.start_s for run in site.runs]
    assert starts_s == [starts_s[0] + 1800 * number for number in range(2 * hours)]


def test_it_recurs_though_the_leader_died_when_it_had_just_ended():
    site = Site(ON)
    (job,) = site.ask(WRITE, crontab("* * * * * true\n")).job_ids
    site.wait(60)
    site.do(c.BatchEnded(job, "n1", 256, now_s=site.now_s))
    site.do(c.PurgeJobs((job,), now_s=site.now_s))
    site.cluster = snapshot.load(snapshot.dump(site.cluster))
    site.wait(60)
    assert (site.states(job), site.job(job).restarts) == ("RUNNING", 1)


def test_a_crontab_is_replaced_whole_or_not_at_all():
    site = Site(ON, "AccountingStorageEnforce=limits")
    site.limit("physics", max_submit_jobs=1)
    (old,) = site.ask(WRITE, crontab("@daily true\n")).job_ids
    assert site.ask(WRITE, crontab("@daily a\n@daily b\n")).lines == (2, 2)
    assert site.ask(WRITE, crontab("0 0 31 2 * a\n"))[1].err_msg == "the crontab schedule never matches a valid date"
    assert site.job(old).recurs
    assert site.states(old, *site.ask(WRITE, crontab("@daily c\n")).job_ids) == "CANCELLED PENDING"


@pytest.mark.keys("ScronParameters.enable")
def test_it_is_its_owners_alone_and_passes_the_sites_hooks():
    assert Site().ask(WRITE, crontab("@daily true\n")).code is Refusal.UNSPECIFIED
    site, asked = Site(ON, "JobSubmitPlugins=require_timelimit"), crontab("@daily true\n")
    assert site.ask(WRITE, asked, BOB).code is Refusal.USER_ID_MISSING
    assert len(to_look_at(WRITE, asked, site.context(ALICE))) == 1
    asked.jobs.job_req_list[0].user_id = 0
    assert site.job(*site.ask(WRITE, asked).job_ids).spec.user_id == ALICE
    asked.gid = 0
    assert site.ask(WRITE, asked)[1].return_code == Errno.ESLURM_GROUP_ID_MISSING
    _, told = site.ask(MessageType.REQUEST_CRONTAB, wire.CrontabRequest(ALICE), BOB)
    assert told.return_code == Errno.ESLURM_USER_ID_MISSING


@pytest.mark.keys("ScronParameters.explicit_scancel")
def test_it_is_not_cancelled_by_the_way():
    site = Site(f"{ON},explicit_scancel")
    site.ask(WRITE, crontab("@daily true\n"))
    plain, meant = (wire.KillStep(sjob_id="1", signal=9, flags=flags) for flags in (0, int(KillFlag.CRON)))
    assert site.ask(MessageType.REQUEST_KILL_JOB, plain).code is Refusal.CANNOT_CANCEL_CRON_JOB
    assert site.ask(MessageType.REQUEST_KILL_JOB, meant) == Done()


@pytest.mark.parametrize(
    "line", ["61 * * * * a", "* * * * a", "@often a", "5-1 * * * * a", "*/0 * * * * a", "#SCRON --no"]
)
def test_a_bad_line_is_named(line):
    with pytest.raises(CommandError, match="line 2: "):
        crontab(f"A=b\n{line}\n")


@pytest.mark.parametrize(("weekdays", "mask"), [("7", 0x01), ("5-7", 0x61), ("*/2", 0x2B)])
def test_an_entry_is_sent_as_slurms_scrontab_sends_it(weekdays, mask):
    """That of 24.11. A slurmctld refuses other sizes, and knows Sunday as 0 alone."""
    entry = next(jobs_of(f"0 0 1 1 {weekdays} true", "/tmp")).crontab_entry
    sent = entry.minute, entry.hour, entry.day_of_month, entry.month, entry.day_of_week
    assert sent == (Bits(61, 1), Bits(25, 1), Bits(32, 2), Bits(13, 2), Bits(8, mask))


def test_sunday_may_come_as_the_seventh_day():
    assert recurrence_of(wire.CronEntry(1, day_of_week=Bits(8, 1 << 7))).weekdays & 1
