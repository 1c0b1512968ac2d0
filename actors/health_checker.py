"""Health checker: knows how the rest of the tree is.

Calls    "health" -> the documented JSON: status, consensus, nodes, jobs
Infos    its own timer; looks at the processes, not only at whether they exist
Effects  publishes the term "health"
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import structlog

from actors.backlog import overloaded
from actors.environment import ControllerEnvironment
from actors.names import CONSENSUS, JOB_MANAGER, NODE_MANAGER, SCHEDULER, STATE_MANAGER
from flurm.core.nodes.equipment import unconfined
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Job
from flurm.health_keys import KEY_BY_TASK
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender

FIRST_S = 0.2
EVERY_S = 5.0
"""Also until a new health checker looks: one that died at each look would else take its supervisors along."""
NEEDED = (
    CONSENSUS,
    STATE_MANAGER,
    JOB_MANAGER,
    NODE_MANAGER,
    SCHEDULER,
    "flurm_acceptor_pool",
)
NO_FIGURES = {"nodes": {"total": 0, "up": 0, "down": 0}, "jobs": {"running": 0, "pending": 0}}

log = structlog.get_logger(__name__)


class HealthChecker(GenServer[ControllerEnvironment]):
    """Healthy: every needed process is there and this controller is a member and knows a leader. One that is
    overloaded is named, as is the failure of the log, a snapshot, a checkpoint or a scheduler plugin, and other work
    that is left out because it fails time and again: no reason to take the controller for ill, it answers.
    """

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        self.send_after(FIRST_S if self.epoch == 1 else EVERY_S, "check")
        return Ok({"status": "starting"})

    def handle_call(self, request: Any, sender: Sender, state: dict[str, Any]) -> Reply:
        state = self._check(state)
        return Reply(state, state)

    def handle_info(self, message: Any, state: dict[str, Any]) -> NoReply:
        if message == "check":
            state = self._check(state)
            self.send_after(EVERY_S, "check")
        return NoReply(state)

    def _check(self, before: dict[str, Any]) -> dict[str, Any]:
        missing = [name for name in NEEDED if self.system.whereis(name) is None]
        consensus = self.system.env.published.consensus
        role = consensus.role.value if consensus is not None else "unknown"
        is_member = self.system.env.published.has_vote(self.system.env.config.member_name)
        serves = is_member and (role != "leader" or self.system.env.published.in_charge)
        serves = serves and not self.system.env.published.is_diverged
        healthy = not missing and consensus is not None and consensus.leader is not None and serves
        state: dict[str, Any] = {"status": "healthy" if healthy else "unhealthy", "consensus": role}
        state |= NO_FIGURES
        with self.system.env.failures.of("counting nodes and jobs"):
            state |= census(self.system.env.published.known_cluster)
        if consensus is not None and consensus.not_voting:
            state |= {"status": "unhealthy", "not_voting": consensus.not_voting}
        if missing:
            state["missing"] = missing
        if too_long := overloaded(self.system.processes()):
            state["overloaded"] = too_long
        if failure := self.system.env.published.written.failure:
            state["log_failure"] = failure
        if failure := self.system.env.published.snapshots.failure:
            state["snapshot_failure"] = failure
        if failure := self.system.env.published.checkpoints.failure:
            state["checkpoint_failure"] = failure
        if problem := self.system.env.published.comparison.problem:
            state["state_divergence"] = problem
        if warning := self.system.env.published.clocks.warning:
            state["clocks"] = warning
        if loose := unconfined(self.system.env.published.known_cluster):
            state["unconfined"] = loose
        cycles = self.system.env.published.cycles
        if cycles is not None and cycles.trouble:
            state["scheduler_failure"] = cycles.trouble
        if failing := self.system.env.failures.lasting():
            state["failing"] = {KEY_BY_TASK.get(task, task): reason for task, reason in failing.items()}
        if state["status"] != before.get("status"):
            log.info("controller health changed", status=state["status"], missing=missing)
        self.system.env.published.health = state
        return state


def census(
    cluster: Cluster | None, hidden_nodes: int = 0, hides: Callable[[Job], bool] | None = None
) -> dict[str, Any]:
    """Counts of nodes and jobs as /health shows them; without FUTURE nodes, a mask of others, and some jobs."""
    if cluster is None:
        return NO_FIGURES
    present = (node for node in cluster.nodes.values() if node.state is not NodeState.FUTURE)
    nodes = [node for node in present if not (hidden_nodes and hidden_nodes >> node.index & 1)]
    active = map(cluster.jobs.__getitem__, cluster.active)
    running = sum(1 for job in active if job.state is JobState.RUNNING and not (hides and hides(job)))
    pending = len(cluster.pending) - (sum(hides(cluster.jobs[each]) for each in cluster.pending) if hides else 0)
    for rest in (cluster.jobs[each] for each in cluster.arrays if each in cluster.pending):
        if rest.array is not None and rest.array.waiting and not (hides and hides(rest)):
            pending += rest.array.waiting.bit_count() - 1
    total, down = len(nodes), sum(1 for node in nodes if node.is_missed)
    return {
        "nodes": {"total": total, "up": total - down, "down": down},
        "jobs": {"running": running, "pending": pending},
    }
