"""Derives notifications from the states before and after a command, so every controller derives the same ones."""

import enum
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from flurm.config.webhooks import EventType
from flurm.controller.webhooks.events import job_events
from flurm.core.change_set import ChangeSet
from flurm.core.commands import ProbeDestination
from flurm.core.destinations import owned_by
from flurm.core.effects import Done
from flurm.core.jobs.arrays import iter_array_records
from flurm.core.records.array_index import array_task_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job


class Kind(enum.StrEnum):
    """The kind of a notification. The values other than `array` and `test` are those of --notify-on."""

    START = "start"
    RETRY = "retry"
    IDLE = "idle"
    END = "end"
    ARRAY = "array"
    TEST = "test"


_KINDS = {
    EventType.JOB_STARTED: Kind.START,
    EventType.JOB_RETRYING: Kind.RETRY,
    EventType.JOB_REQUEUED: Kind.RETRY,
    EventType.JOB_GPUS_IDLE: Kind.IDLE,
    EventType.JOB_ENDED: Kind.END,
}


class ArraySummary(NamedTuple):
    """The results of a job array's tasks."""

    tasks_by_state: dict[JobState, int]
    failed_tasks: int
    """A mask of the tasks that neither succeeded nor were cancelled."""
    retried: int

    @property
    def has_succeeded(self) -> bool:
        """Whether every task has completed."""
        return self.tasks_by_state.keys() == {JobState.COMPLETED}


class Notification(NamedTuple):
    """An event with the immutable record that it concerns. The text is written just before it is sent."""

    kind: Kind
    position: tuple[int, int]
    """The log index, and the notification's number within that entry."""
    time_s: int
    job: Job | None = None
    """For an array, the first task that failed, or else any task."""
    summary: ArraySummary | None = None


def notifications_for_change(change: ChangeSet, index: int) -> Iterator[tuple[int, str, Notification]]:
    """Yield the owner's uid, the destination's name and the notification for each message of a command."""
    command, after = change.command, change.outcome.cluster
    if isinstance(command, ProbeDestination) and isinstance(change.outcome.reply, Done):
        yield command.user_id, command.name, Notification(Kind.TEST, (index, 0), command.now_s)
    for number, (kind, job, summary) in enumerate(_selected_events(change)):
        assert job.spec.notify is not None
        notification = Notification(kind, (index, number), command.now_s, job, summary)
        for destination in owned_by(after, job.spec.user_id, job.spec.user_name):
            if not job.spec.notify.destinations or destination.name in job.spec.notify.destinations:
                yield job.spec.user_id, destination.name, notification


def _selected_events(change: ChangeSet) -> Iterator[tuple[Kind, Job, ArraySummary | None]]:
    before, after = change.before, change.outcome.cluster
    arrays: dict[int, tuple[str, ...]] = {}
    for job_id in change.touched:
        job = after.jobs.get(job_id) if isinstance(job_id, int) else None
        if job is None or job.spec.notify is None:
            continue
        if job.array is not None:
            arrays[job.array.job_id] = job.spec.notify.events
            continue
        old = before.jobs.get(job.id)
        if old is not None and old.state.is_finished:  # `scontrol requeue` of a finished job interrupts no run.
            continue
        for kind in filter(None, map(_KINDS.get, job_events(old, job))):
            if _is_selected(kind, job.spec.notify.events, has_succeeded=job.state is JobState.COMPLETED):
                yield kind, job, None
    for array_id, events in arrays.items():
        if array_id in before.arrays and before.arrays[array_id].unfinished and not after.arrays[array_id].unfinished:
            example, summary = _summarize(after, array_id)
            if _is_selected(Kind.END, events, has_succeeded=summary.has_succeeded):
                yield Kind.ARRAY, example, summary


def _is_selected(kind: Kind, events: tuple[str, ...], *, has_succeeded: bool) -> bool:
    return kind in events or (kind is Kind.END and "fail" in events and not has_succeeded)


def _summarize(cluster: Cluster, array_id: int) -> tuple[Job, ArraySummary]:
    """Count the tasks of a finished array, whose records are purged only after that, and choose one to show."""
    records = list(iter_array_records(cluster, array_id))
    counts: Counter[JobState] = Counter()
    failed = cancelled = 0
    for job in records:
        assert job.array is not None
        counts[job.state] += 1 if job.array.task_id is not None else job.array.waiting.bit_count()
        cancelled |= job.array.cancelled
        if job.state not in (JobState.COMPLETED, JobState.CANCELLED):
            failed |= array_task_mask(job)
    counts[JobState.CANCELLED] += (cancelled & ~cluster.arrays[array_id].tasks).bit_count()
    first_failed = cluster.arrays[array_id].by_task.get((failed & -failed).bit_length() - 1, records[0].id)
    summary = ArraySummary(dict(+counts), failed, sum(job.restarts > 0 for job in records))
    return cluster.jobs[first_failed], summary
