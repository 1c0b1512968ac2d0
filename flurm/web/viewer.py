"""Who looks at what is served over HTTP, and what he is shown.

Everybody sees what he sees through squeue, sinfo and scontrol: `flurm.bridge.rights` decides, as it does on Slurm's
wire. Who has not proved who he is counts as a user without any right. The control socket is an administrator's and
shows everything.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

import msgspec

from actors.environment import ControllerSystem
from actors.health_checker import census
from actors.tracer import Span
from flurm.bridge import requests, rights
from flurm.bridge.context import Context
from flurm.bridge.rights import STRANGER
from flurm.bridge.shown.which_jobs import is_hidden
from flurm.core.outcome import is_operator
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.reservations import Reservation
from protocol.constants import MessageType, PrivateData
from protocol.messages import PartitionInfoRequest, ReservationInfoRequest
from protocol.schema import Record
from protocol.versions import NEWEST

__all__ = ["ADMINISTRATOR", "STRANGER", "Viewer", "listed"]

ADMINISTRATOR = 0

_FIGURES = ("plugin", "queue", "started")
"""What a span says of no user, job or node."""
_OF_NODES = ("nodes", "unconfined")
_FAILURES = {
    "log_failure": "the controller cannot write the Raft log to disk; see flurm status and the log",
    "snapshot_failure": "the last snapshot failed; see flurm status and the log",
    "scheduler_failure": "the scheduler plugin is failing; see flurm status and the log",
    "checkpoint_failure": "the last checkpoint failed; see flurm status and the log",
}


def listed(context: Context, jobs: Iterable[Job]) -> Iterator[Job]:
    """Of these jobs, in their order, those that squeue lists for whoever asks, and his own in any partition."""
    jobs = list(jobs)
    shown = set(map(id, rights.listed_jobs(context, jobs)))
    return (job for job in jobs if id(job) in shown or job.spec.user_id == context.uid)


def _has_hidden(context: Context) -> bool:
    some = any(each.hidden for each in context.cluster.partitions.values()) or rights.closed_partitions(context)
    return bool(some) and not is_operator(context.cluster, context.uid)


class Viewer:
    """What a uid is shown of a running system, as it is at that moment."""

    def __init__(self, system: ControllerSystem, uid: int) -> None:
        self._system = system
        self._uid = uid

    @property
    def context(self) -> Context:
        """Who asks, and the cluster that he asks about."""
        cluster = self._system.env.published.known_cluster or Cluster()
        env = self._system.env
        return Context(
            cluster, NEWEST, self._uid, self._uid, int(time.time()), env.config, verdicts=env.published.verdicts
        )

    @property
    def is_administrator(self) -> bool:
        """Whether everything may be shown."""
        return is_operator(self.context.cluster, self._uid)

    def sees_nodes(self) -> bool:
        """Whether PrivateData lets him know of nodes, be it how many there are."""
        return not rights.hides(self.context, PrivateData.NODES)

    def nodes(self, context: Context | None = None) -> list[Node]:
        """The nodes that sinfo lists."""
        context = context or self.context
        cluster, unlisted = context.cluster, rights.unlisted_nodes(context)
        nodes = map(cluster.nodes.__getitem__, cluster.node_order)
        return [node for node in nodes if not unlisted >> node.index & 1 and node.state is not NodeState.FUTURE]

    def partitions(self, context: Context) -> list[Partition]:
        """The partitions that sinfo lists."""
        answer = self.read(context, MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest())
        return [context.cluster.partitions[each.name] for each in getattr(answer, "partition_array", ())]

    def reservations(self, context: Context) -> list[Reservation]:
        """The reservations that scontrol shows, with the times that they have now."""
        answer = self.read(context, MessageType.REQUEST_RESERVATION_INFO, ReservationInfoRequest())
        return [context.cluster.reservations[each.name].at(context.now_s) for each in answer.reservation_array]

    def read(self, context: Context, msg_type: int, request: Record) -> Any:
        """What the table of requests answers him to one that only reads; None where he may not make it."""
        answer = requests.refusal(msg_type, context) or requests.find(msg_type).function(request, context)
        return answer[1] if isinstance(answer, tuple) else None

    def census(self) -> dict[str, Any]:
        """Counts of nodes and jobs, but for those of partitions that are hidden from him or closed to him."""
        context = self.context
        if not _has_hidden(context):
            return census(context.cluster)
        hides = partial(is_hidden, context.cluster, show_flags=0, closed=rights.closed_partitions(context))
        return census(context.cluster, rights.unlisted_nodes(context), hides)

    def health(self, health: dict[str, Any]) -> dict[str, Any]:
        """What the health checker says: to strangers what failed on the disk, but not with which file."""
        if self.is_administrator:
            return health
        if "jobs" in health and _has_hidden(self.context):
            health = {name: value for name, value in health.items() if name != "unconfined"} | self.census()
        told = {name: value for name, value in health.items() if name not in _OF_NODES or self.sees_nodes()}
        if "failing" in told:
            told["failing"] = dict.fromkeys(told["failing"], "see flurm status and the log")
        return told | {name: text for name, text in _FAILURES.items() if name in told}

    def span(self, span: Span) -> dict[str, Any]:
        """A span; strangers are not told whose request it was, nor of which job or node."""
        told: dict[str, Any] = msgspec.to_builtins(span)
        if not self.is_administrator:
            told["attributes"] = {name: told["attributes"][name] for name in _FIGURES if name in told["attributes"]}
        return told
