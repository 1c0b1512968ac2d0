"""What goes by the clock on the wall. Controllers may stand in different time zones, so the leader works it out."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import date, timedelta
from itertools import product

from flurm.core.commands import Recur, TakeTurns, TendReservations
from flurm.core.hearing import may_have_ended
from flurm.core.jobs import recurring, suspension
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.crontabs import Recurrence
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import DAY_S, Reservation, Window
from flurm.core.reservations.access import jobs_in
from flurm.core.reservations.upkeep import tended

_LONGEST_GAP_DAYS = 8 * 366
"""From one 29 February to the next."""
_EVERY_HOUR = (1 << 24) - 1


def due(cluster: Cluster, now_s: int, in_charge_s: int = 0) -> Iterator[Recur | TakeTurns | TendReservations]:
    """What time has brought to reservations, crontabs and suspended jobs."""
    offsets = ((each, _offset_at_start_s(each)) for _, each in sorted(cluster.reservations.items()))
    if changed := {
        each.name: offset
        for each, offset in offsets
        if (new_one := tended(cluster, each, now_s, offset)) != each
        and not (new_one is None and _has_unheard_jobs(cluster, each, in_charge_s, now_s))
    }:
        yield TendReservations(changed, now_s=now_s)
    entries = (each for user_id in sorted(cluster.crontabs) for each in recurring.jobs_of(cluster, user_id))
    begins = ((job.id, _new_begin_s(cluster, job, when, now_s)) for job, when in entries)
    if new := {job_id: begin_s for job_id, begin_s in begins if begin_s is not None}:
        yield Recur(new, now_s=now_s)
    if cluster.machine_version >= 2 and suspension.turns(cluster, now_s):
        yield TakeTurns(now_s=now_s)


def _has_unheard_jobs(cluster: Cluster, known: Reservation, in_charge_s: int, now_s: int) -> bool:
    """Whether its end would be that of a job that may have ended by itself."""
    running = (job for job in jobs_in(cluster, known.name) if not job.is_pending)
    return any(may_have_ended(cluster, job, in_charge_s, now_s) for job in running)


def _new_begin_s(cluster: Cluster, job: Job, when: Recurrence, now_s: int) -> int | None:
    """None where the job of an entry keeps the time that it has."""
    if job.id in cluster.ended:
        return next_s(when, max(now_s, job.spec.begin_s))
    if recurring.was_queued_ahead_of(job, now_s) and (begin_s := next_s(when, now_s)) < job.spec.begin_s:
        return begin_s
    return None


def utc_offset_s(moment_s: int) -> int:
    """How far clocks here are ahead at a moment."""
    return time.localtime(moment_s).tm_gmtoff


def windows(known: Reservation, after_s: int) -> Iterator[Window]:
    """Its times that are not over at a moment, as it will have them: at the same hour when the clocks have changed."""
    while window := known.window(after_s):
        known = known.with_(start_s=window[0], end_s=window[1], has_begun=known.has_begun and known.end_s > after_s)
        if known.period_s >= DAY_S and not known.has_begun:
            shift_s = known.utc_offset_s - (offset_s := _offset_at_start_s(known))
            known = known.with_(start_s=known.start_s + shift_s, end_s=known.end_s + shift_s, utc_offset_s=offset_s)
        yield known.start_s, known.end_s
        after_s = known.end_s


def _offset_at_start_s(known: Reservation) -> int:
    """That of the clocks at its start. Where they skip its time of day it keeps its own, and so begins an hour later:
    moved by the other, it would lie before the change, and be moved back."""
    offset_s = utc_offset_s(known.start_s)
    is_skipped = utc_offset_s(known.start_s + known.utc_offset_s - offset_s) != offset_s
    return known.utc_offset_s if is_skipped else offset_s


def period_of(kind: str, moment_s: int) -> int:
    """The number of the day, week, month, quarter or year that a moment is in; weeks begin on Sunday."""
    day = date(*time.localtime(moment_s)[:3])
    days, months = day.toordinal(), 12 * day.year + day.month - 1
    return {"daily": days, "weekly": days // 7, "monthly": months, "quarterly": months // 3, "yearly": day.year}.get(
        kind, 0
    )


def next_s(when: Recurrence, after_s: int) -> int:
    """The first time of an entry after a moment, 0 where it has none. An hour that comes twice counts once, but for an
    entry that runs in every hour."""
    if when.hours & _EVERY_HOUR == _EVERY_HOUR:
        for moment_s in range(after_s // 60 * 60 + 60, after_s + 3601, 60):
            then = time.localtime(moment_s)
            if when.minutes >> then.tm_min & 1 and _is_its_day(when, date(*then[:3])):
                return moment_s
    now = time.localtime(after_s)
    times = list(product(bits_of(when.hours & _EVERY_HOUR), bits_of(when.minutes & (1 << 60) - 1)))
    for day in (date(*now[:3]) + timedelta(days) for days in range(_LONGEST_GAP_DAYS)):
        if _is_its_day(when, day):
            for wall in ((day.year, day.month, day.day, *each) for each in times):
                if wall > now[:5] and (found := int(time.mktime((*wall, 0, 0, 0, -1)))) > after_s:
                    return found
    return 0


def _is_its_day(when: Recurrence, day: date) -> bool:
    by_date, by_week = when.days >> day.day & 1, when.weekdays >> day.isoweekday() % 7 & 1
    return bool(when.months >> day.month & 1 and (by_date or by_week if when.either_day else by_date and by_week))
