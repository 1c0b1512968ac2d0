"""What a restore undoes, as reports to an accounting daemon, whose history has gone on since the backup.

A census of the restored cluster is held against all that has not ended in that history. What only the history has ends
at the restore, and what only the cluster has goes on from then. The past stays. Only Slurm's messages are used, so that
slurmdbd takes them too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from flurm.accounting.reports import Report
from protocol import messages as wire
from protocol.constants import INFINITE, JOB_STATE_BASE, JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, EventType, JobCondFlag, NodeStateChange

__all__ = ["corrections", "to_these_reservations"]

_UNENDED = JobCondFlag.RUNAWAY | JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC


def corrections(ask: Callable[[int, Any], Any], cluster: str, census: list[Report], now_s: int) -> list[Report]:
    """For a census of the restore at `now_s`; `ask` gives the daemon's answer to a request."""
    current = [each for _, each in census if isinstance(each, wire.DbReservation)]
    since_s = min([now_s, *(each.time_start for each in current)])
    jobs = ask(Dbd.DBD_GET_JOBS_COND, wire.DbJobCond(cluster_list=[cluster], flags=_UNENDED, db_flags=DbJobFlag.NOTSET))
    events = ask(Dbd.DBD_GET_EVENTS, wire.DbEventCond([cluster], event_type=EventType.NODE, period_start=now_s - 1))
    reservations = ask(Dbd.DBD_GET_RESVS, wire.DbReservationCond([cluster], time_start=since_s, time_end=INFINITE))
    return [
        *_of_nodes(events.items or (), census, now_s),
        *to_these_reservations(reservations.items or (), current, now_s),
        *_of_jobs(jobs.items or (), census, now_s, keeps_each_run=not _is_slurmdbd(ask)),
    ]


def to_these_reservations(
    known: Iterable[wire.DbReservation], current: list[wire.DbReservation], now_s: int
) -> list[Report]:
    """Those that a history knows end now, and the current ones go on from now, unless nothing differs."""
    last, told = {each.id: each for each in sorted(known, key=lambda each: each.time_start)}, list[Report]()
    for each in current:
        if (row := last.get(each.id)) is None:
            told.append((Dbd.DBD_ADD_RESV, each))
        elif each.time_end > now_s:
            if _what_it_holds(each, now_s) == _what_it_holds(row, now_s):
                del last[each.id]
            else:
                told.append((Dbd.DBD_ADD_RESV, replace(each, time_start=max(each.time_start, now_s))))
    ended = (replace(row, time_start_prev=now_s, tres_list=None) for row in last.values() if row.time_end > now_s)
    return [*((Dbd.DBD_REMOVE_RESV, each) for each in ended), *told]


def _is_slurmdbd(ask: Callable[[int, Any], Any]) -> bool:
    """That names its pid file among its settings, which flurmdbd does not."""
    told = ask(Dbd.DBD_GET_CONFIG, wire.DbdGetConfig("slurmdbd.conf"))
    if isinstance(told, wire.DbdConf):
        return bool(told.pid_file)
    return any(each.name == "PidFile" for each in told.items or ())


def _what_it_holds(told: wire.DbReservation, now_s: int) -> tuple[object, ...]:
    return max(told.time_start, now_s), told.time_end, told.nodes or "", told.tres_str, told.assocs or ""


def _of_nodes(events: Iterable[wire.DbEvent], census: list[Report], now_s: int) -> Iterator[Report]:
    """Those that are back, also where the cluster has them no more; its resources; those that are away."""
    states = (each for _, each in census if isinstance(each, wire.DbdNodeState))
    away = {each.hostlist: each for each in states if each.new_state == NodeStateChange.DOWN}
    for event in events:
        if not event.period_end and event.node_name not in away:
            yield Dbd.DBD_NODE_STATE, wire.DbdNodeState(event.node_name, new_state=NodeStateChange.UP, event_time=now_s)
    yield from (each for each in census if each[0] == Dbd.DBD_CLUSTER_TRES)
    yield from ((Dbd.DBD_NODE_STATE, each) for each in away.values())


def _of_jobs(
    unended: Iterable[wire.DbJob], census: list[Report], now_s: int, *, keeps_each_run: bool
) -> Iterator[Report]:
    """A record is told anew where it is that of a job's present wait or run: that may have been changed since.

    slurmdbd writes the next run of a job that waits again into the record of the last, and takes no end back: ended
    now, that would show as over while it runs, and cost nothing.
    """
    starts = {(e.job_id, e.submit_time): e for _, e in census if isinstance(e, wire.DbdJobStart)}
    ends = {(e.job_id, e.submit_time): e for _, e in census if isinstance(e, wire.DbdJobComplete)}
    for record in unended:
        start = starts.get(key := (record.jobid, record.submit))
        was_suspended = record.state & JOB_STATE_BASE == JobState.SUSPENDED
        is_another_run = start is not None and record.start and not 0 < start.start_time <= record.start
        if is_another_run and not keeps_each_run and key not in ends:
            continue
        if start is None or is_another_run:
            yield from [_pause(record, JobState.RUNNING, now_s)] * was_suspended
            yield Dbd.DBD_JOB_COMPLETE, _cancelled(record, now_s)
            continue
        if was_suspended != (start.job_state == JobState.SUSPENDED):
            yield _pause(record, JobState.RUNNING if was_suspended else JobState.SUSPENDED, now_s)
        yield Dbd.DBD_JOB_START, start
        if key in ends:
            yield Dbd.DBD_JOB_COMPLETE, ends[key]


def _pause(record: wire.DbJob, state: JobState, now_s: int) -> Report:
    told = wire.DbdJobSuspend(record.associd, record.db_index, record.jobid, state, record.submit, now_s)
    return Dbd.DBD_JOB_SUSPEND, told


def _cancelled(record: wire.DbJob, now_s: int) -> wire.DbdJobComplete:
    return wire.DbdJobComplete(
        assoc_id=record.associd,
        db_index=record.db_index,
        end_time=max(now_s, record.start),
        job_id=record.jobid,
        job_state=JobState.CANCELLED,
        submit_time=record.submit,
    )
