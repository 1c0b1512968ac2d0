"""Derives a tracing span for each stage of a job from the state changes that commands make."""

import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from flurm.controller.tracing.spans import Span
from flurm.core.change_set import ChangeSet
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from protocol.hostlist import fold

MAX_ATTRIBUTE_LENGTH = 256
FINISHED = ""


class TracedSpan(NamedTuple):
    """A span together with the trace that it belongs to."""

    span: Span
    trace_id: bytes | None = None
    """The ID of a job's trace, or None if the span is its own trace."""
    is_root: bool = False
    failure: str = ""


class JobTimes(NamedTuple):
    """When a job was submitted and when it entered its current stage, such as pending or running."""

    submitted_s: float
    stage_start_s: float


def job_trace_id(cluster_name: str, job: Job) -> bytes:
    """Return a job's trace ID, which is the same on all controllers and changes if the job ID is reused."""
    return hashlib.sha256(f"{cluster_name} {job.id} {job.submit_s}".encode()).digest()[:16]


class JobStageTracker:
    """A tracker that produces a trace span for each stage of a job, such as pending or running.

    Job records hold whole seconds, so precise times are kept here. Jobs that predate the tracker use the times in their
    records.
    """

    def __init__(self, cluster_name: str) -> None:
        """Start with no jobs tracked. `cluster_name` goes into the jobs' trace IDs."""
        self._cluster_name = cluster_name
        self._times: dict[int, JobTimes] = {}

    def spans(self, change: ChangeSet, now_s: float) -> Iterator[TracedSpan]:
        """Yield spans for the job stages and the jobs that a command ended."""
        after = change.outcome.cluster
        for job_id in change.touched:
            if isinstance(job_id, int) and (job := after.jobs.get(job_id)) is not None:
                yield from self._transition_spans(_previous_record(job, change.before), job, now_s)
        # A second pass, because array tasks inherit the times of the pending array record.
        for job_id in change.touched:
            if isinstance(job_id, int) and _stage(after.jobs.get(job_id)) == FINISHED:
                self._times.pop(job_id, None)

    def prune(self, cluster: Cluster) -> None:
        """Discard the times of jobs that no longer exist, whose end a snapshot may have skipped."""
        self._times = {job_id: times for job_id, times in self._times.items() if job_id in cluster.jobs}

    def _transition_spans(self, before: Job | None, job: Job, now_s: float) -> Iterator[TracedSpan]:
        """Record a job's stage change, and yield spans for the previous stage and, if it finished, the job."""
        if before is None:
            times = JobTimes(now_s, now_s)
        else:
            times = self._times.get(before.id) or _times_from_record(before)
        old_stage, stage = _stage(before), _stage(job)
        if old_stage == stage:
            if before is None or before.id != job.id:
                self._times[job.id] = times
            return
        self._times[job.id] = JobTimes(times.submitted_s, now_s)
        trace_id = job_trace_id(self._cluster_name, job)
        if before is not None and old_stage != FINISHED:
            yield TracedSpan(
                _make_span(old_stage, times.stage_start_s, now_s, _stage_attributes(job.id, before)), trace_id
            )
        if stage == FINISHED:
            failure = "" if job.state in (JobState.COMPLETED, JobState.CANCELLED) else job.state.name
            yield TracedSpan(_make_span("job", times.submitted_s, now_s, _job_attributes(job)), trace_id, True, failure)


def _previous_record(job: Job, before: Cluster) -> Job | None:
    """Return a job's record before the change. For a newly split array task, that is the pending array record."""
    return before.jobs.get(job.id) or (before.jobs.get(job.array.job_id) if job.array is not None else None)


def _stage(job: Job | None) -> str:
    """Return a job's state as a span name, such as "completing", or "" if it is finished or gone."""
    if job is None:
        return FINISHED
    if job.is_completing:
        return "completing"
    return FINISHED if job.state.is_finished else job.state.name.lower()


def _times_from_record(job: Job) -> JobTimes:
    """Return a job's submit time and the start of its current state, in its record's whole seconds."""
    since_s = {"pending": job.queued_s, "completing": job.end_s}.get(_stage(job), job.suspension.since_s or job.start_s)
    return JobTimes(job.submit_s, since_s or job.submit_s)


def _make_span(name: str, start_s: float, end_s: float, attributes: dict[str, str | int]) -> Span:
    """Build a trace span, dropping empty string attributes and truncating long ones."""
    trimmed = {
        key: value[:MAX_ATTRIBUTE_LENGTH] if isinstance(value, str) else value
        for key, value in attributes.items()
        if value != ""
    }
    return Span(name, start_s, max(int((end_s - start_s) * 1e6), 0), trimmed)


def _stage_attributes(job_id: int, job: Job) -> dict[str, str | int]:
    """Return the attributes of the span for one job state: the job ID and, unless pending, its nodes."""
    return {"job": job_id} | ({} if job.is_pending else {"nodes": fold(job.node_names)})


def _job_attributes(job: Job) -> dict[str, str | int]:
    """Return the attributes of a finished job's root trace span, such as owner, nodes and exit code."""
    attributes: dict[str, str | int] = {
        "job": job.id,
        "name": job.script.name,
        "uid": job.spec.user_id,
        "account": job.spec.account or "",
        "partition": job.partition,
        "nodes": fold(job.node_names),
        "state": job.state.name,
        "exit_code": job.exit_status >> 8 & 0xFF,
        "signal": job.exit_status & 0x7F,
        "restarts": job.restarts,
    }
    if job.array is not None:
        attributes |= {"array": job.array.job_id} | ({} if job.array.task_id is None else {"task": job.array.task_id})
    return attributes
