"""Who looks at what is served over HTTP, and what he is shown.

On TCP nobody proves who he is, so whoever comes that way sees what a user without any right sees through squeue, sinfo
and scontrol: `flurm.bridge.rights` decides, as it does on Slurm's wire. The control socket is an administrator's and
shows everything.
"""

from __future__ import annotations

import time
from itertools import islice
from typing import Any

import msgspec

from actors.environment import ControllerSystem
from actors.tracer import Span
from flurm.bridge import rights
from flurm.bridge.context import Context
from flurm.bridge.jobs.will_run import why_for
from flurm.core.outcome import is_operator
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from protocol.constants import PrivateData
from protocol.versions import NEWEST

__all__ = ["ADMINISTRATOR", "STRANGER", "Viewer"]

ADMINISTRATOR = 0
STRANGER = 0xFFFFFFFF
"""No user has this uid, so nothing is his own and no group has him."""

_FIGURES = ("plugin", "queue", "started")
"""What a span says of no user, job or node."""
_FAILURES = {
    "snapshot_failure": "the last snapshot failed; flurm status and the log say why",
    "scheduler_failure": "the scheduler plugin fails; flurm status and the log say why",
    "checkpoint_failure": "the last checkpoint failed; flurm status and the log say why",
}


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

    def nodes(self) -> list[Node]:
        """The nodes that sinfo lists."""
        context = self.context
        cluster, unlisted = context.cluster, rights.unlisted_nodes(context)
        return [node for node in map(cluster.nodes.__getitem__, cluster.node_order) if not unlisted >> node.index & 1]

    def jobs(self, most: int) -> list[Job]:
        """The first jobs that squeue lists, those that run before those that wait."""
        context = self.context
        jobs = context.cluster.jobs
        ids = [*context.cluster.active, *context.cluster.pending]
        return list(islice(rights.listed_jobs(context, (jobs[job_id] for job_id in ids)), most))

    def why(self, job: Job) -> str:
        """What a job waits for."""
        return why_for(job, self.context)

    def health(self, health: dict[str, Any]) -> dict[str, Any]:
        """What the health checker says: to strangers what failed on the disk, but not with which file."""
        if self.is_administrator:
            return health
        told = {name: value for name, value in health.items() if name != "nodes" or self.sees_nodes()}
        if "failing" in told:
            told["failing"] = dict.fromkeys(told["failing"], "flurm status and the log say why")
        return told | {name: text for name, text in _FAILURES.items() if name in told}

    def span(self, span: Span) -> dict[str, Any]:
        """A span; strangers are not told whose request it was, nor of which job or node."""
        told: dict[str, Any] = msgspec.to_builtins(span)
        if not self.is_administrator:
            told["attributes"] = {name: told["attributes"][name] for name in _FIGURES if name in told["attributes"]}
        return told
