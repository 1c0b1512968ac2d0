"""Filtering of the cluster state to what an HTTP user may see.

A user sees the same data as through squeue, sinfo and scontrol, because `flurm.bridge.authorization` decides for both.
An anonymous user has no privileges. The control socket shows everything.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from actors.health_checker import count_nodes
from flurm.bridge import authorization, requests
from flurm.bridge.authorization import ANONYMOUS_UID
from flurm.bridge.context import Context
from flurm.bridge.info.job_filter import is_hidden
from flurm.bridge.jobs.single_copies import summarize_for_caller
from flurm.controller.environment import ControllerSystem
from flurm.controller.tracing.spans import Span
from flurm.core.outcome import is_operator
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.reservations import Reservation
from flurm.slurm import name_service
from protocol.constants import MessageType, PrivateData
from protocol.messages import PartitionInfoRequest, ReservationInfoRequest
from protocol.schema import Record
from protocol.versions import NEWEST

__all__ = ["ADMIN_UID", "ANONYMOUS_UID", "Viewer", "filter_visible_jobs"]

ADMIN_UID = 0

_PUBLIC_SPAN_ATTRIBUTES = ("plugin", "queue", "started")
"""Span attributes that identify no user, job or node."""
_NODE_HEALTH_KEYS = ("nodes", "unconfined", "node_failure", "single_copies", "full_disks", "damaged_disks")
_REDACTED_FAILURES = {
    "log_failure": "the controller cannot write the Raft log to disk; see flurm status and the log",
    "launch_failure": "job launches are failing; see flurm status and the log",
    "snapshot_failure": "the last snapshot failed; see flurm status and the log",
    "storage_damage": "stored files are damaged; see flurm status and the log",
    "storage_repaired": "damaged files were repaired; see flurm status and the log",
    "scheduler_failure": "the scheduler plugin is failing; see flurm status and the log",
    "checkpoint_failure": "the last checkpoint failed; see flurm status and the log",
}


def filter_visible_jobs(context: Context, jobs: Iterable[Job]) -> Iterator[Job]:
    """Yield, in order, the jobs that squeue shows this user, plus the user's own in any partition."""
    jobs = list(jobs)
    visible_ids = set(map(id, authorization.filter_visible_jobs(context, jobs)))
    return (job for job in jobs if id(job) in visible_ids or context.owns(job))


def has_hidden_partitions(context: Context) -> bool:
    """Return whether any partition is hidden from this user or denies the user access."""
    any_hidden = any(
        partition.hidden for partition in context.cluster.partitions.values()
    ) or authorization.partitions_denied_to_caller(context)
    return bool(any_hidden) and not is_operator(context.cluster, context.uid)


class Viewer:
    """A view of the controller's current state, filtered for one UID."""

    def __init__(self, system: ControllerSystem, uid: int) -> None:
        """Create a view of the controller's state that shows only what `uid` may see."""
        self._system = system
        self.uid = uid

    @property
    def context(self) -> Context:
        """A request context with this user's identity and the current cluster state."""
        cluster = self._system.env.published.known_cluster or Cluster()
        env = self._system.env
        name = name_service.user_name(self.uid) if self.uid and env.config.slurm_conf is None else None
        return Context(
            cluster, NEWEST, self.uid, self.uid, int(time.time()), env.config,
            pending_reasons=env.published.verdicts, caller_name=name,
        )  # fmt: skip

    @property
    def is_administrator(self) -> bool:
        """Whether this user has at least operator privileges and may see everything."""
        return is_operator(self.context.cluster, self.uid)

    def can_see_nodes(self) -> bool:
        """Return whether PrivateData lets this user see nodes, including their number."""
        return not authorization.is_hidden_from_caller(self.context, PrivateData.NODES)

    def nodes(self, context: Context | None = None) -> list[Node]:
        """Return the nodes that sinfo shows this user."""
        context = context or self.context
        cluster, unlisted = context.cluster, authorization.nodes_hidden_from_caller(context)
        nodes = map(cluster.nodes.__getitem__, cluster.node_order)
        return [node for node in nodes if not unlisted >> node.index & 1 and node.state is not NodeState.FUTURE]

    def partitions(self, context: Context) -> list[Partition]:
        """Return the partitions that sinfo shows this user."""
        response = self.query(context, MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest())
        return [context.cluster.partitions[info.name] for info in getattr(response, "partition_array", ())]

    def reservations(self, context: Context) -> list[Reservation]:
        """Return the reservations that scontrol shows this user, with their current start and end times."""
        response = self.query(context, MessageType.REQUEST_RESERVATION_INFO, ReservationInfoRequest())
        return [context.cluster.reservations[info.name].as_of(context.now_s) for info in response.reservation_array]

    def query(self, context: Context, msg_type: int, request: Record) -> Any:
        """Run a read-only RPC's handler as this user, and return the response body or None if denied."""
        response = requests.authorize_rpc(msg_type, context) or requests.lookup_rpc(msg_type).handler(request, context)
        return response[1] if isinstance(response, tuple) else None

    def count_nodes_and_jobs(self) -> dict[str, Any]:
        """Return node and job counts, excluding partitions that this user may not see or use."""
        context = self.context
        hidden_nodes = authorization.nodes_hidden_from_caller(context) if has_hidden_partitions(context) else 0
        return {"nodes": count_nodes(context.cluster, hidden_nodes), "jobs": self.count_jobs(context)}

    def count_jobs(self, context: Context) -> dict[str, int]:
        """Count the running and pending jobs, excluding partitions that this user may not see or use."""
        is_filtered, denied = has_hidden_partitions(context), authorization.partitions_denied_to_caller(context)
        totals = Counter[JobState]()
        for job, total in self._system.env.published.job_counts.counts(context.cluster):
            is_requeuing = job.state is JobState.PENDING and job.is_completing
            if not is_requeuing and not (is_filtered and is_hidden(context.cluster, job, 0, denied)):
                totals[job.state] += total
        return {"running": totals[JobState.RUNNING], "pending": totals[JobState.PENDING]}

    def filter_health(self, health: dict[str, Any]) -> dict[str, Any]:
        """Return a health report without the nodes, file paths and error details that this user may not see."""
        if self.is_administrator:
            return health
        health = {name: value for name, value in health.items() if name != "leftovers"}  # It names users and files.
        if "jobs" in health and has_hidden_partitions(self.context):
            health = {
                name: value
                for name, value in health.items()
                if name not in ("unconfined", "single_copies", "full_disks", "damaged_disks")
            } | self.count_nodes_and_jobs()
        result = {
            name: value for name, value in health.items() if name not in _NODE_HEALTH_KEYS or self.can_see_nodes()
        }
        if result.get("single_copies"):
            result["single_copies"] = msgspec.to_builtins(summarize_for_caller(self.context))
        if "failing" in result:
            result["failing"] = dict.fromkeys(result["failing"], "see flurm status and the log")
        return result | {name: text for name, text in _REDACTED_FAILURES.items() if name in result}

    def filter_span(self, span: Span) -> dict[str, Any]:
        """Return a trace span as a dictionary, with user, job and node attributes only for administrators."""
        result: dict[str, Any] = msgspec.to_builtins(span)
        if not self.is_administrator:
            result["attributes"] = {
                name: result["attributes"][name] for name in _PUBLIC_SPAN_ATTRIBUTES if name in result["attributes"]
            }
        return result
