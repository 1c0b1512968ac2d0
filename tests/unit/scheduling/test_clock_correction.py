"""Tests for crontabs and recurring reservations after a leader's fast clock is corrected."""

import pytest

from flurm.core import commands as c
from flurm.core.records.reservations import DAY_S, ReservationRequest
from tests.support.scheduling.site import BEGIN_S, SCRON_ENABLED, UPDATE_CRONTAB, SchedulingSite, crontab_request

HOUR_S, YEAR_S = 3600, 365 * DAY_S


def set_clock(site, to_s):
    site.now_s = to_s
    site.wait()


@pytest.mark.parametrize("ahead_for_s", [0, 30, 3 * HOUR_S])
def test_crontab_is_rescheduled_after_large_correction(set_timezone, ahead_for_s):
    set_timezone("UTC0")
    site = SchedulingSite(SCRON_ENABLED)
    (job,) = site.send_rpc(UPDATE_CRONTAB, crontab_request("#SCRON -t 1\n0 * * * * true\n")).job_ids
    first_s = site.job(job).spec.begin_s
    set_clock(site, BEGIN_S + YEAR_S)
    site.wait(60 + ahead_for_s)
    set_clock(site, BEGIN_S)
    site.runs.clear()
    site.wait(2 * HOUR_S)
    assert [run.start_s for run in site.runs] == [first_s, first_s + HOUR_S]
    assert site.runs[0].eligible_s == first_s


def test_crontab_does_not_rerun_after_small_correction(set_timezone):
    set_timezone("UTC0")
    site = SchedulingSite(SCRON_ENABLED)
    (job,) = site.send_rpc(UPDATE_CRONTAB, crontab_request("#SCRON -t 1\n0 0 * * * true\n")).job_ids
    first_s = site.job(job).spec.begin_s
    site.wait(first_s + 120 - site.now_s)
    set_clock(site, first_s - HOUR_S)
    assert site.job(job).spec.begin_s == first_s + DAY_S


@pytest.mark.parametrize("flag", ["HOURLY", "DAILY", "WEEKDAY", "WEEKEND", "WEEKLY"])
@pytest.mark.parametrize("in_s", [600, 30 * DAY_S])
@pytest.mark.parametrize("ahead_s", [100 * DAY_S + 7, 52 * 7 * DAY_S + 700])
def test_recurring_reservation_returns_to_correct_occurrence(set_timezone, flag, in_s, ahead_s):
    set_timezone("CET-1CEST,M3.5.0,M10.5.0/3")
    reference, skewed = SchedulingSite(), SchedulingSite()
    for site in (reference, skewed):
        site.reserve(in_s=in_s, minutes=10, flags=flag, nodes="n1")
    set_clock(skewed, BEGIN_S + ahead_s)
    skewed.wait(DAY_S)
    for site in (reference, skewed):
        set_clock(site, BEGIN_S + 10 * DAY_S)
        site.wait(1)
    expected, actual = reference.cluster.reservations["r"], skewed.cluster.reservations["r"]
    assert (actual.start_s, actual.end_s) == (expected.start_s, expected.end_s)


def test_explicit_start_time_survives_correction(set_timezone):
    set_timezone("UTC0")
    site = SchedulingSite()
    site.reserve(in_s=600, minutes=10, flags="DAILY", nodes="n1")
    set_clock(site, BEGIN_S + YEAR_S)
    site.execute(c.SetReservation(0, "r", ReservationRequest(BEGIN_S + 2 * YEAR_S), False, now_s=site.now_s))
    set_clock(site, BEGIN_S)
    assert site.cluster.reservations["r"].start_s == BEGIN_S + 2 * YEAR_S
