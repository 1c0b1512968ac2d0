"""Events that reconcile an accounting daemon's history with a cluster restored from a backup.

The history has continued since the backup, so its open records are compared with the restored state. Records that only
the history has end at the time of the restore, and those that only the cluster has continue from then. Past records are
unchanged. Only Slurm's messages are used, so slurmdbd accepts them too.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from flurm.accounting.event_types import AccountingEvent
from protocol import messages as wire
from protocol.constants import INFINITE, JOB_STATE_BASE, JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, EventType, JobCondFlag, NodeStateChange

_UNFINISHED_FLAGS = JobCondFlag.RUNAWAY | JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC


def build_restore_corrections(
    call_dbd: Callable[[int, Any], Any], cluster: str, state_events: list[AccountingEvent], now_s: int
) -> list[AccountingEvent]:
    """Return the events that align the accounting daemon with a cluster restored from a backup.

    `state_events` describes the state restored at `now_s`. `call_dbd` sends a request to the daemon and returns the
    response.
    """
    current = [record for _, record in state_events if isinstance(record, wire.DbReservation)]
    since_s = min([now_s, *(record.time_start for record in current)])
    jobs = call_dbd(
        Dbd.DBD_GET_JOBS_COND,
        wire.DbJobCond(cluster_list=[cluster], flags=_UNFINISHED_FLAGS, db_flags=DbJobFlag.NOTSET),
    )
    events = call_dbd(
        Dbd.DBD_GET_EVENTS, wire.DbEventCond([cluster], event_type=EventType.NODE, period_start=now_s - 1)
    )
    reservations = call_dbd(Dbd.DBD_GET_RESVS, wire.DbReservationCond([cluster], time_start=since_s, time_end=INFINITE))
    return [
        *_node_corrections(events.items or (), state_events, now_s),
        *reconcile_reservations(reservations.items or (), current, now_s),
        *_job_corrections(jobs.items or (), state_events, now_s, keeps_each_run=not _is_slurmdbd(call_dbd)),
    ]


def reconcile_reservations(
    recorded: Iterable[wire.DbReservation], current: list[wire.DbReservation], now_s: int
) -> list[AccountingEvent]:
    """Return events that end the `recorded` reservations and start the `current` ones, where they differ."""
    latest, additions = (
        {resv.id: resv for resv in sorted(recorded, key=lambda resv: resv.time_start)},
        list[AccountingEvent](),
    )
    for resv in current:
        if (row := latest.get(resv.id)) is None:
            additions.append((Dbd.DBD_ADD_RESV, resv))
        elif resv.time_end > now_s:
            if _reservation_key(resv, now_s) == _reservation_key(row, now_s):
                del latest[resv.id]
            else:
                additions.append((Dbd.DBD_ADD_RESV, replace(resv, time_start=max(resv.time_start, now_s))))
    ended = (replace(row, time_start_prev=now_s, tres_list=None) for row in latest.values() if row.time_end > now_s)
    return [*((Dbd.DBD_REMOVE_RESV, resv) for resv in ended), *additions]


def _is_slurmdbd(call_dbd: Callable[[int, Any], Any]) -> bool:
    """Return whether the daemon is slurmdbd, which unlike flurmdbd lists a pid file in its configuration."""
    config = call_dbd(Dbd.DBD_GET_CONFIG, wire.DbdGetConfig("slurmdbd.conf"))
    if isinstance(config, wire.DbdConf):
        return bool(config.pid_file)
    return any(pair.name == "PidFile" for pair in config.items or ())


def _reservation_key(resv: wire.DbReservation, now_s: int) -> tuple[object, ...]:
    """Return a reservation's remaining period, nodes, TRES and associations, for comparison."""
    return max(resv.time_start, now_s), resv.time_end, resv.nodes or "", resv.tres_str, resv.assocs or ""


def _node_corrections(
    events: Iterable[wire.DbEvent], state_events: list[AccountingEvent], now_s: int
) -> Iterator[AccountingEvent]:
    """Yield accounting events that align the recorded node `events` with a restored cluster state.

    `state_events` describes that state. UP events for recovered or removed nodes come first, then the cluster's TRES,
    then DOWN events.
    """
    states = (item for _, item in state_events if isinstance(item, wire.DbdNodeState))
    down = {item.hostlist: item for item in states if item.new_state == NodeStateChange.DOWN}
    for event in events:
        if not event.period_end and event.node_name not in down:
            yield Dbd.DBD_NODE_STATE, wire.DbdNodeState(event.node_name, new_state=NodeStateChange.UP, event_time=now_s)
    yield from (item for item in state_events if item[0] == Dbd.DBD_CLUSTER_TRES)
    yield from ((Dbd.DBD_NODE_STATE, item) for item in down.values())


def _job_corrections(
    unfinished: Iterable[wire.DbJob], state_events: list[AccountingEvent], now_s: int, *, keeps_each_run: bool
) -> Iterator[AccountingEvent]:
    """Yield events that cancel or update accounting's unfinished jobs after a backup is restored.

    `state_events` describes the restored state. The record of a job's current wait or run is resent, because it may
    have changed since the backup. `keeps_each_run` is false for slurmdbd, which would write a job's next run into the
    same record.
    """
    starts = {(e.job_id, e.submit_time): e for _, e in state_events if isinstance(e, wire.DbdJobStart)}
    ends = {(e.job_id, e.submit_time): e for _, e in state_events if isinstance(e, wire.DbdJobComplete)}
    for record in unfinished:
        start = starts.get(key := (record.jobid, record.submit))
        was_suspended = record.state & JOB_STATE_BASE == JobState.SUSPENDED
        is_another_run = start is not None and record.start and not 0 < start.start_time <= record.start
        # slurmdbd writes the job's next run into this record and never clears an end time. If it were ended now, that
        # run would appear finished and not be charged.
        if is_another_run and not keeps_each_run and key not in ends:
            continue
        if start is None or is_another_run:
            if was_suspended:
                yield _suspend_event(record, JobState.RUNNING, now_s)
            yield Dbd.DBD_JOB_COMPLETE, _cancellation_record(record, now_s)
            continue
        if was_suspended != (start.job_state == JobState.SUSPENDED):
            yield _suspend_event(record, JobState.RUNNING if was_suspended else JobState.SUSPENDED, now_s)
        yield Dbd.DBD_JOB_START, start
        if key in ends:
            yield Dbd.DBD_JOB_COMPLETE, ends[key]


def _suspend_event(record: wire.DbJob, state: JobState, now_s: int) -> AccountingEvent:
    """Return a DBD_JOB_SUSPEND event that suspends or resumes the job, according to `state`."""
    message = wire.DbdJobSuspend(record.associd, record.db_index, record.jobid, state, record.submit, now_s)
    return Dbd.DBD_JOB_SUSPEND, message


def _cancellation_record(record: wire.DbJob, now_s: int) -> wire.DbdJobComplete:
    """Return a completion record that marks the job as cancelled at `now_s`."""
    return wire.DbdJobComplete(
        assoc_id=record.associd,
        db_index=record.db_index,
        end_time=max(now_s, record.start),
        job_id=record.jobid,
        job_state=JobState.CANCELLED,
        submit_time=record.submit,
    )
