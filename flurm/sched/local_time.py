"""Scheduling by local wall-clock time, for recurring reservations, crontabs and usage resets.

Controllers may be in different time zones, so only the leader computes these times.
"""

import time
from collections.abc import Iterator
from datetime import date, timedelta
from itertools import product

from flurm.core.commands import GangTick, ReservationTick, ScheduleCronJobs
from flurm.core.failover_grace import job_may_have_ended
from flurm.core.jobs import scrontab, suspend_gang
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.crontabs import CronSchedule
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import DAY_S, Reservation, Window
from flurm.core.reservations.access import jobs_in_reservation
from flurm.core.reservations.maintenance import advance_reservation

_LONGEST_GAP_DAYS = 8 * 366
"""The longest gap between two occurrences of 29 February."""
_EVERY_HOUR = (1 << 24) - 1


def due_calendar_commands(
    cluster: Cluster, now_s: int, leader_since_s: int = 0
) -> Iterator[ScheduleCronJobs | GangTick | ReservationTick]:
    """Yield the commands that are due for reservations, crontabs and suspended jobs."""
    offsets = ((item, _offset_at_start_s(item)) for _, item in sorted(cluster.reservations.items()))
    if changed := {
        item.name: offset
        for item, offset in offsets
        if (updated := advance_reservation(cluster, item, now_s, offset)) != item
        and not (updated is None and _has_unconfirmed_jobs(cluster, item, leader_since_s, now_s))
    }:
        yield ReservationTick(changed, now_s=now_s)
    entries = (item for user_id in sorted(cluster.crontabs) for item in scrontab.cron_jobs_of(cluster, user_id))
    begins = ((job.id, _new_begin_s(cluster, job, schedule, now_s)) for job, schedule in entries)
    if new_begins := {job_id: begin_s for job_id, begin_s in begins if begin_s is not None}:
        yield ScheduleCronJobs(new_begins, now_s=now_s)
    if suspend_gang.jobs_to_switch(cluster, now_s):
        yield GangTick(now_s=now_s)


def _has_unconfirmed_jobs(cluster: Cluster, reservation: Reservation, leader_since_s: int, now_s: int) -> bool:
    """Return whether a job in the reservation may have finished unreported during a failover."""
    running = (job for job in jobs_in_reservation(cluster, reservation.name) if not job.is_pending)
    return any(job_may_have_ended(cluster, job, leader_since_s, now_s) for job in running)


def _new_begin_s(cluster: Cluster, job: Job, schedule: CronSchedule, now_s: int) -> int | None:
    """Return the next begin time of a crontab job, or None if its current one remains valid."""
    if job.id in cluster.ended:
        return next_cron_time_s(schedule, max(now_s, job.spec.begin_s))
    if scrontab.was_queued_in_future(job, now_s) and (begin_s := next_cron_time_s(schedule, now_s)) < job.spec.begin_s:
        return begin_s
    return None


def utc_offset_s(time_s: int) -> int:
    """Return the local time zone's UTC offset at the given time."""
    return time.localtime(time_s).tm_gmtoff


def local_windows(reservation: Reservation, after_s: int) -> Iterator[Window]:
    """Yield (start, end) for a reservation's occurrences after `after_s`, adjusted for daylight saving."""
    while window := reservation.next_window(after_s):
        reservation = reservation.with_(
            start_s=window[0], end_s=window[1], has_begun=reservation.has_begun and reservation.end_s > after_s
        )
        if reservation.period_s >= DAY_S and not reservation.has_begun:
            shift_s = reservation.utc_offset_s - (offset_s := _offset_at_start_s(reservation))
            reservation = reservation.with_(
                start_s=reservation.start_s + shift_s, end_s=reservation.end_s + shift_s, utc_offset_s=offset_s
            )
        yield reservation.start_s, reservation.end_s
        after_s = reservation.end_s


def _offset_at_start_s(reservation: Reservation) -> int:
    """Return the UTC offset to use at a reservation's start."""
    offset_s = utc_offset_s(reservation.start_s)
    # If a clock change skips the start's time of day, keep the old offset and start an hour later. The new offset would
    # move the start to before the change, from where it would be moved back again.
    is_skipped = utc_offset_s(reservation.start_s + reservation.utc_offset_s - offset_s) != offset_s
    return reservation.utc_offset_s if is_skipped else offset_s


def calendar_period_index(kind: str, time_s: int) -> int:
    """Return the ordinal of the local day, week, month, quarter or year. Weeks begin on Sunday."""
    day = date(*time.localtime(time_s)[:3])
    days, months = day.toordinal(), 12 * day.year + day.month - 1
    return {"daily": days, "weekly": days // 7, "monthly": months, "quarterly": months // 3, "yearly": day.year}.get(
        kind, 0
    )


def next_cron_time_s(schedule: CronSchedule, after_s: int) -> int:
    """Return the first time after `after_s` that matches a cron schedule, or 0 if there is none.

    An hour repeated by a clock change counts once, unless the schedule runs every hour.
    """
    if schedule.hours & _EVERY_HOUR == _EVERY_HOUR:
        for time_s in range(after_s // 60 * 60 + 60, after_s + 3601, 60):
            local = time.localtime(time_s)
            if schedule.minutes >> local.tm_min & 1 and _matches_day(schedule, date(*local[:3])):
                return time_s
    now = time.localtime(after_s)
    times = list(product(bit_indexes(schedule.hours & _EVERY_HOUR), bit_indexes(schedule.minutes & (1 << 60) - 1)))
    for day in (date(*now[:3]) + timedelta(days) for days in range(_LONGEST_GAP_DAYS)):
        if _matches_day(schedule, day):
            for wall in ((day.year, day.month, day.day, *hour_minute) for hour_minute in times):
                if wall > now[:5] and (candidate_s := int(time.mktime((*wall, 0, 0, 0, -1)))) > after_s:
                    return candidate_s
    return 0


def _matches_day(schedule: CronSchedule, day: date) -> bool:
    """Return whether a date matches a cron schedule's month, day-of-month and day-of-week fields."""
    by_date, by_week = schedule.days >> day.day & 1, schedule.weekdays >> day.isoweekday() % 7 & 1
    return bool(
        schedule.months >> day.month & 1 and (by_date or by_week if schedule.either_day else by_date and by_week)
    )
