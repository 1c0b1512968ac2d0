"""What recurs, after the leader's clock has been ahead."""

import pytest

from flurm.core import commands as c
from flurm.core.records.reservations import DAY_S, Wish
from tests.scheduling.site import BEGIN_S, Site
from tests.scheduling.test_crontabs import ON, WRITE, crontab

HOUR_S, YEAR_S = 3600, 365 * DAY_S


def set_clock(site, to_s):
    site.now_s = to_s
    site.wait()


@pytest.mark.parametrize("ahead_for_s", [0, 30, 3 * HOUR_S])
def test_an_entry_of_a_crontab_does_not_wait_for_next_year(zone, ahead_for_s):
    zone("UTC0")
    site = Site(ON)
    (job,) = site.ask(WRITE, crontab("#SCRON -t 1\n0 * * * * true\n")).job_ids
    first_s = site.job(job).spec.begin_s
    set_clock(site, BEGIN_S + YEAR_S)
    site.wait(60 + ahead_for_s)
    set_clock(site, BEGIN_S)
    site.runs.clear()
    site.wait(2 * HOUR_S)
    assert [run.start_s for run in site.runs] == [first_s, first_s + HOUR_S]
    assert site.runs[0].eligible_s == first_s


def test_an_entry_does_not_run_twice_for_a_small_step(zone):
    zone("UTC0")
    site = Site(ON)
    (job,) = site.ask(WRITE, crontab("#SCRON -t 1\n0 0 * * * true\n")).job_ids
    first_s = site.job(job).spec.begin_s
    site.wait(first_s + 120 - site.now_s)
    set_clock(site, first_s - HOUR_S)
    assert site.job(job).spec.begin_s == first_s + DAY_S


@pytest.mark.parametrize("flag", ["HOURLY", "DAILY", "WEEKDAY", "WEEKEND", "WEEKLY"])
@pytest.mark.parametrize("in_s", [600, 30 * DAY_S])
@pytest.mark.parametrize("ahead_s", [100 * DAY_S + 7, 52 * 7 * DAY_S + 700])
def test_a_repeating_reservation_is_where_it_would_have_been(zone, flag, in_s, ahead_s):
    zone("CET-1CEST,M3.5.0,M10.5.0/3")
    right, wrong = Site(), Site()
    for site in (right, wrong):
        site.reserve(in_s=in_s, minutes=10, flags=flag, nodes="n1")
    set_clock(wrong, BEGIN_S + ahead_s)
    wrong.wait(DAY_S)
    for site in (right, wrong):
        set_clock(site, BEGIN_S + 10 * DAY_S)
        site.wait(1)
    expected, found = right.cluster.reservations["r"], wrong.cluster.reservations["r"]
    assert (found.start_s, found.end_s) == (expected.start_s, expected.end_s)


def test_a_start_that_is_given_meanwhile_stays(zone):
    zone("UTC0")
    site = Site()
    site.reserve(in_s=600, minutes=10, flags="DAILY", nodes="n1")
    set_clock(site, BEGIN_S + YEAR_S)
    site.do(c.Reserve(0, "r", Wish(BEGIN_S + 2 * YEAR_S), False, now_s=site.now_s))
    set_clock(site, BEGIN_S)
    assert site.cluster.reservations["r"].start_s == BEGIN_S + 2 * YEAR_S
