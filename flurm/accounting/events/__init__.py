"""Derives accounting events from changes to the cluster state. Start reading at `events_for_change`.

Events come from comparing the states before and after a command. No command handler can forget to emit one, and every
controller derives the same events.

May import `flurm.accounting`, `flurm.bridge` and the layers below them.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator

from flurm.accounting import event_types
from flurm.accounting.event_types import AccountingEvent, FlurmEventType, JobText
from flurm.accounting.events import audit, jobs, nodes, reservations, retained_jobs, steps
from flurm.core.change_set import ChangeSet
from flurm.core.commands import ChangeRegistry, PurgeJobs, ReceivedOffer, ReceiveSiblingMessages, SubmitJob, WakeJobs
from flurm.core.effects import Done, Submitted
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Script
from flurm.storage.errors import StorageError
from protocol.constants import DbdMessageType as Dbd
from protocol.messages import DbdClusterTres

__all__ = ["events_for_change", "full_state_events", "job_state_events", "job_text_events"]


def events_for_change(change: ChangeSet, read_blob: Callable[[str], bytes]) -> Iterator[AccountingEvent]:
    """Yield the accounting events for an applied command, or for the whole state if it enables accounting."""
    command, before, (after, reply, _), _ = change
    if after.accounting.backend == "nobody" or command.request_id in before.replies:
        return
    if after.accounting.backend != before.accounting.backend:
        if not after.jobs and after.accounting.backend == "controllers":
            yield Dbd.DBD_FLUSH_JOBS, DbdClusterTres(event_time=command.now_s)
        yield from full_state_events(after, command.now_s)
        yield from job_text_events(after, sorted(after.jobs), read_blob)
        return
    yield from (events := list(_record_events(change)))
    yield from audit.audit_events(change)
    if isinstance(command, ChangeRegistry) and command.events and reply == Done():
        yield from event_types.decode_events(command.events)
    if isinstance(command, PurgeJobs):
        yield from retained_jobs.retention_events(change, command.ids, read_blob)
    if after.accounting.stored:
        yield from _text_events(after, [*_new_job_scripts(change), *_imported_scripts(change, events)], read_blob)


def job_text_events(
    cluster: Cluster, ids: Iterable[int], read_blob: Callable[[str], bytes]
) -> Iterator[AccountingEvent]:
    """Yield events for these jobs' scripts and environments, as selected by AccountingStoreFlags.

    Send them after the job records, because slurmdbd ignores content that no record refers to.
    """
    return _text_events(cluster, (cluster.jobs[job_id].script for job_id in ids), read_blob)


def _text_events(
    cluster: Cluster, scripts: Iterable[Script], read_blob: Callable[[str], bytes]
) -> Iterator[AccountingEvent]:
    """Yield an accounting event for each distinct job script or environment that should be stored.

    `read_blob` loads the contents by digest.
    """
    pairs = (zip(jobs.stored_digests(cluster, script), (True, False), strict=True) for script in scripts)
    for digest, is_script in dict.fromkeys(item for pair in pairs for item in pair):
        with contextlib.suppress(StorageError):  # on log replay, the job may have been reported and purged long ago
            if digest:
                content = read_blob(digest)
                yield (
                    FlurmEventType.TEXT,
                    JobText(digest, content if is_script else content.replace(b"\0", b"\n") + b"\n", is_script),
                )


def _imported_scripts(change: ChangeSet, events: list[AccountingEvent]) -> list[Script]:
    """Return the scripts of the jobs imported from slurmctld that have a start event in `events`.

    The accounting database has them under slurmctld's digests, if at all.
    """
    after = change.outcome.cluster
    ids = (item.job_id for kind, item in events if kind == Dbd.DBD_JOB_START)
    started_jobs = (change.before.jobs.get(item) or after.jobs[item] for item in ids)
    return [job.script for job in started_jobs if job.submit_s <= after.imported_s]


def _new_job_scripts(change: ChangeSet) -> list[Script]:
    """Return the scripts of newly submitted jobs and of new copies of a federation sibling's jobs."""
    command, (after, reply, _) = change.command, change.outcome
    if isinstance(command, ReceiveSiblingMessages):
        offered = (message.job_id for _, message in command.messages if isinstance(message, ReceivedOffer))
        return [after.jobs[job_id].script for job_id in offered if job_id in after.jobs]
    return [command.script] if isinstance(command, SubmitJob) and isinstance(reply, Submitted) else []


def full_state_events(cluster: Cluster, now_s: int) -> Iterator[AccountingEvent]:
    """Return accounting events for all of the cluster's current nodes, reservations, jobs and steps."""
    return _record_events(
        ChangeSet(WakeJobs(now_s=now_s), Cluster(shape_version=-1), Outcome(cluster), [*sorted(cluster.jobs)])
    )


def job_state_events(cluster: Cluster, ids: list[int], now_s: int) -> Iterator[AccountingEvent]:
    """Return accounting events that describe the current state of the given jobs and their steps."""
    without_jobs = Cluster(nodes=cluster.nodes, reservations=cluster.reservations)
    return _record_events(ChangeSet(WakeJobs(now_s=now_s), without_jobs, Outcome(cluster), [*ids]))


def _record_events(change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield the accounting events for the nodes, reservations, jobs and steps that a command changed."""
    after, enforced = change.outcome.cluster, change.outcome.cluster.accounting.enforced
    if after.nodes is not change.before.nodes:
        yield from nodes.node_events(change)
    if after.reservations is not change.before.reservations:
        yield from reservations.reservation_events(change)
    for key in change.touched if "nojobs" not in enforced else ():
        if isinstance(key, int) and (job := after.jobs.get(key)) is not None:
            old_job = change.before.jobs.get(key)
            yield from jobs.job_events(old_job, job, change)
            if "nosteps" not in enforced and (job.node_names or (old_job and old_job.node_names)):
                yield from steps.step_events(old_job, job, change)
        elif isinstance(key, int):
            yield from jobs.revocation_events(change.before.jobs.get(key), change)
