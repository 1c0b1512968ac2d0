"""Tests for reservations that recur at a local time which a daylight saving change skips or repeats."""

import time

import pytest

from flurm.core.apply import apply
from flurm.sched import local_time
from tests.support.scheduling.site import SchedulingSite

BERLIN, SANTIAGO = "CET-1CEST,M3.5.0,M10.5.0/3", "<-04>4<-03>,M9.1.6/24,M4.1.6/24"


@pytest.mark.parametrize(
    ("rule", "first", "starts"),
    [
        (BERLIN, (2030, 3, 30, 2, 0), "Sun 03:00, Mon 02:00"),
        (BERLIN, (2030, 3, 30, 2, 30), "Sun 03:30, Mon 02:30"),
        (BERLIN, (2030, 3, 30, 3, 0), "Sun 03:00, Mon 03:00"),
        (BERLIN, (2030, 10, 26, 2, 30), "Sun 02:30, Mon 02:30"),
        (BERLIN, (2030, 10, 26, 3, 0), "Sun 03:00, Mon 03:00"),
        (SANTIAGO, (2030, 9, 7, 0, 0), "Sun 01:00, Mon 00:00"),
    ],
)
def test_daily_reservation_settles_on_one_start_time(set_timezone, rule, first, starts):
    set_timezone(rule)
    site = SchedulingSite()
    site.reserve(in_s=int(time.mktime((*first, 0, 0, 0, -1))) - site.now_s, minutes=10, flags="DAILY", nodes="n1")
    cluster, start_times = site.cluster, []
    for _ in range(2):
        now_s = cluster.reservations["r"].end_s
        for _ in range(2):  # The first round moves to the next day; the second applies its UTC offset.
            for command in list(local_time.due_calendar_commands(cluster, now_s)):
                cluster = apply(cluster, command)[0]
        assert list(local_time.due_calendar_commands(cluster, now_s)) == []
        start_times.append(time.strftime("%a %H:%M", time.localtime(cluster.reservations["r"].start_s)))
    assert ", ".join(start_times) == starts
