"""The stages that jobs go through, as spans: told by what each command has changed."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from actors.tracer import Span
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.watching import Change
from protocol.hostlist import fold

__all__ = ["Lives", "Traced", "trace_of"]

LONGEST_TEXT = 256
OVER = ""


class Traced(NamedTuple):
    """A span and its place."""

    span: Span
    trace: bytes | None = None
    """That of a job; None: one of its own."""
    is_root: bool = False
    failure: str = ""


class Moments(NamedTuple):
    """When a job was submitted, and when its stage began."""

    submitted_s: float
    since_s: float


def trace_of(cluster_name: str, job: Job) -> bytes:
    """The id of a job's trace: the same on all controllers, and another for a later job with this number."""
    return hashlib.sha256(f"{cluster_name} {job.id} {job.submit_s}".encode()).digest()[:16]


class Lives:
    """Follows jobs. Their records tell whole seconds, so the exact moments are kept here; of a job that was there
    before this controller looked, the record's have to do."""

    def __init__(self, cluster_name: str) -> None:
        self._cluster_name = cluster_name
        self._moments: dict[int, Moments] = {}

    def spans(self, change: Change, now_s: float) -> Iterator[Traced]:
        """The stages, and the jobs, that have ended with a command."""
        after = change.outcome.cluster
        for job_id in change.touched:
            if isinstance(job_id, int) and (job := after.jobs.get(job_id)) is not None:
                yield from self._moved(_earlier(job, change.before), job, now_s)
        for job_id in change.touched:  # only now: the tasks of an array begin with the moments of its waiting rest
            if isinstance(job_id, int) and _stage(after.jobs.get(job_id)) == OVER:
                self._moments.pop(job_id, None)

    def forget_all_but(self, cluster: Cluster) -> None:
        """Jobs may have ended unseen, behind a snapshot."""
        self._moments = {job_id: each for job_id, each in self._moments.items() if job_id in cluster.jobs}

    def _moved(self, before: Job | None, job: Job, now_s: float) -> Iterator[Traced]:
        if before is None:
            moments = Moments(now_s, now_s)
        else:
            moments = self._moments.get(before.id) or _recorded(before)
        was, stage = _stage(before), _stage(job)
        if was == stage:
            if before is None or before.id != job.id:
                self._moments[job.id] = moments
            return
        self._moments[job.id] = Moments(moments.submitted_s, now_s)
        trace = trace_of(self._cluster_name, job)
        if before is not None and was != OVER:
            yield Traced(_span(was, moments.since_s, now_s, _of_stage(job.id, before)), trace)
        if stage == OVER:
            failure = "" if job.state in (JobState.COMPLETED, JobState.CANCELLED) else job.state.name
            yield Traced(_span("job", moments.submitted_s, now_s, _of_job(job)), trace, True, failure)


def _earlier(job: Job, before: Cluster) -> Job | None:
    """What it was before: a task that leaves its array was the waiting rest."""
    return before.jobs.get(job.id) or (before.jobs.get(job.array.job_id) if job.array is not None else None)


def _stage(job: Job | None) -> str:
    if job is None:
        return OVER
    if job.is_completing:
        return "completing"
    return OVER if job.state.is_finished else job.state.name.lower()


def _recorded(job: Job) -> Moments:
    since_s = {"pending": job.queued_s, "completing": job.end_s}.get(_stage(job), job.pause.since_s or job.start_s)
    return Moments(job.submit_s, since_s or job.submit_s)


def _span(name: str, began_s: float, ended_s: float, attributes: dict[str, str | int]) -> Span:
    said = {
        key: each[:LONGEST_TEXT] if isinstance(each, str) else each for key, each in attributes.items() if each != ""
    }
    return Span(name, began_s, max(int((ended_s - began_s) * 1e6), 0), said)


def _of_stage(job_id: int, job: Job) -> dict[str, str | int]:
    return {"job": job_id} | ({} if job.is_pending else {"nodes": fold(job.node_names)})


def _of_job(job: Job) -> dict[str, str | int]:
    told: dict[str, str | int] = {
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
        told |= {"array": job.array.job_id} | ({} if job.array.task_id is None else {"task": job.array.task_id})
    return told
