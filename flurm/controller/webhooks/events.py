"""Derives webhook events from the states before and after a command, so every controller derives the same ones."""

import hashlib
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from flurm.config.webhooks import EventType
from flurm.core.change_set import ChangeSet
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.nodes.health.quarantine import has_gpu_reason
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import OUT_OF_SERVICE, Node
from flurm.core.records.state_diff import changed_nodes
from flurm.core.records.wait_status import split_wait_status
from protocol.hostlist import fold

MAX_TEXT_CHARS = 1024
_ACTIVE = (JobState.RUNNING, JobState.SUSPENDED)


class Event(NamedTuple):
    """An event with the immutable record that it concerns. The sender's thread encodes it."""

    type: EventType
    log_index: int
    time_s: int
    subject: Job | Node

    def message_id(self, cluster_name: str) -> str:
        """Return the ID by which receivers detect duplicates. The time tells apart the logs of a restored cluster."""
        key = self.subject.id if isinstance(self.subject, Job) else self.subject.name
        text = f"{cluster_name} {self.log_index} {self.time_s} {self.type} {key}"
        return f"msg_{hashlib.sha256(text.encode()).hexdigest()[:32]}"

    def encode(self, cluster_name: str) -> bytes:
        """Return the JSON request body."""
        data = _job_data(self.subject) if isinstance(self.subject, Job) else _node_data(self.subject)
        body = {"type": self.type, "timestamp": _format_time(self.time_s), "data": {"cluster": cluster_name, **data}}
        return json.dumps(body).encode()


def events_for_change(change: ChangeSet, index: int) -> Iterator[Event]:
    """Yield the events of the command at a Raft log index, those of nodes first."""
    before, after, now_s = change.before, change.outcome.cluster, change.command.now_s
    is_reshaped = before.shape_version != after.shape_version
    for name in changed_nodes(before, after) if is_reshaped else change.touched:
        if isinstance(name, str) and name in before.nodes and (node := after.nodes.get(name)) is not None:
            for kind in _node_events(before.nodes[name], node, after):
                yield Event(kind, index, now_s, node)
    for job_id in change.touched:
        if isinstance(job_id, int) and (job := after.jobs.get(job_id)) is not None and not job.is_on_sibling:
            for kind in job_events(before.jobs.get(job_id), job):
                yield Event(kind, index, now_s, job)


def job_events(old: Job | None, job: Job) -> Iterator[EventType]:
    """Yield the events of a job. `old` is None for a new record, such as that of a starting array task."""
    if old is not None:
        if job.idle_gpus is not None and old.idle_gpus is None:
            yield EventType.JOB_GPUS_IDLE
        run = job.runs[-1] if job.runs else None
        is_new_run = run is not None and not (old.runs and old.runs[-1].number == run.number)
        has_failed = is_new_run and job.runs[-1].cause.is_failure
        if has_failed:
            yield EventType.JOB_RUN_FAILED
        if job.restarts > old.restarts:
            yield EventType.JOB_RETRYING if has_failed and not job.hold else EventType.JOB_REQUEUED
    old_state = JobState.PENDING if old is None else old.state
    if job.state in _ACTIVE and old_state not in _ACTIVE:
        yield EventType.JOB_STARTED
    if job.state.is_finished and not old_state.is_finished:
        yield EventType.JOB_ENDED


def _node_events(old: Node, node: Node, cluster: Cluster) -> Iterator[EventType]:
    if old.state is node.state and old.flags is node.flags:
        return
    if node.state is NodeState.DOWN and old.state is not NodeState.DOWN:
        yield EventType.NODE_DOWN
    if node.flags & OUT_OF_SERVICE and not old.flags & OUT_OF_SERVICE:
        yield EventType.NODE_DRAINED
        if (
            (quarantine := cluster.quarantines.get(node.name)) is not None
            and quarantine.is_active
            and not has_gpu_reason(node)
        ):
            yield EventType.NODE_QUARANTINED
    if old.is_out_of_service and not node.is_out_of_service:
        yield EventType.NODE_RETURNED


def _job_data(job: Job) -> dict[str, object]:
    return {
        "job": format_squeue_id(job),
        "job_id": job.id,
        "name": job.script.name[:MAX_TEXT_CHARS],
        "user": job.spec.user_name,
        "uid": job.spec.user_id,
        "account": job.spec.account,
        "partition": job.partition,
        "state": job.state.name,
        "restarts": job.restarts,
        "nodes": fold(job.node_names),
        "last_run": _run_data(job.runs[-1]) if job.runs else None,
    }


def _run_data(run: JobRun) -> dict[str, object]:
    has_status = run.cause in (RunCause.EXIT, RunCause.COMPLETED)
    exit_code, signal = split_wait_status(run.exit_status) if has_status else (None, None)
    return {
        "restarts": run.number,
        "cause": run.cause,
        "started": _format_time(run.start_s),
        "ended": _format_time(run.end_s),
        "nodes": fold(run.nodes),
        "failed_nodes": fold(run.failed_nodes),
        "exit_code": exit_code,
        "signal": signal,
    }


def _node_data(node: Node) -> dict[str, object]:
    return {
        "node": node.name,
        "state": node.display_state.name,
        "flags": [flag.name for flag in node.flags],
        "reason": node.reason and node.reason[:MAX_TEXT_CHARS],
    }


def _format_time(time_s: int) -> str:
    return datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
