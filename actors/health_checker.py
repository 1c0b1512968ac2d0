"""The health checker actor, which summarizes the health of the controller.

Calls: "health" -> the documented JSON (status, consensus, nodes, jobs).
Infos: its own timer, which checks the condition of the processes as well as their existence.
Effects: sets `Published.health`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import structlog

from flurm.controller.environment import ControllerEnvironment
from flurm.controller.mailbox_depth import overloaded_mailboxes
from flurm.controller.names import CONSENSUS, JOB_MANAGER, NODE_MANAGER, SCHEDULER, STATE_MANAGER
from flurm.core.nodes.gres_validation import count_unconfined_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import Job
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.util.health_keys import KEY_BY_TASK

FIRST_CHECK_DELAY_S = 0.2
INTERVAL_S = 5.0
"""Also the delay after a restart, so that a checker that crashes on every check does not bring down its supervisors."""
REQUIRED_PROCESSES = (
    CONSENSUS,
    STATE_MANAGER,
    JOB_MANAGER,
    NODE_MANAGER,
    SCHEDULER,
    "flurm_acceptor_pool",
)
EMPTY_COUNTS = {"nodes": {"total": 0, "up": 0, "down": 0}, "jobs": {"running": 0, "pending": 0}}

log = structlog.get_logger(__name__)


class HealthChecker(GenServer[ControllerEnvironment]):
    """An actor that periodically computes the controller's health report.

    The controller is healthy if all required processes exist, it is a voting member and it knows a leader. The report
    also lists overloaded processes, skipped tasks, and failures of the log, snapshots, checkpoints and scheduler
    plugins. Those do not make it unhealthy, because it still serves requests.
    """

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        self.send_after(FIRST_CHECK_DELAY_S if self.epoch == 1 else INTERVAL_S, "check")
        return Ok({"status": "starting"})

    def handle_call(self, request: Any, sender: Sender, state: dict[str, Any]) -> Reply:
        state = self._check(state)
        return Reply(state, state)

    def handle_info(self, message: Any, state: dict[str, Any]) -> NoReply:
        if message == "check":
            state = self._check(state)
            self.send_after(INTERVAL_S, "check")
        return NoReply(state)

    def _check(self, previous: dict[str, Any]) -> dict[str, Any]:
        """Build, publish and return the health report, and log a change of status."""
        missing = [name for name in REQUIRED_PROCESSES if self.system.whereis(name) is None]
        consensus = self.system.env.published.consensus
        role = consensus.role.value if consensus is not None else "unknown"
        is_member = self.system.env.published.has_vote(self.system.env.config.member_name)
        can_serve = is_member and (role != "leader" or self.system.env.published.is_active_leader)
        can_serve = can_serve and not self.system.env.published.is_diverged
        healthy = not missing and consensus is not None and consensus.leader is not None and can_serve
        state: dict[str, Any] = {"status": "healthy" if healthy else "unhealthy", "consensus": role}
        state |= EMPTY_COUNTS
        with self.system.env.failures.guard("counting nodes and jobs"):
            state |= count_nodes_and_jobs(self.system.env.published.known_cluster)
        if consensus is not None and consensus.not_voting:
            state |= {"status": "unhealthy", "not_voting": consensus.not_voting}
        if missing:
            state["missing"] = missing
        if mailbox_depths := overloaded_mailboxes(self.system.processes()):
            state["overloaded"] = mailbox_depths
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
        if confinement_gaps := count_unconfined_nodes(self.system.env.published.known_cluster):
            state["unconfined"] = confinement_gaps
        cycles = self.system.env.published.cycles
        if cycles is not None and cycles.trouble:
            state["scheduler_failure"] = cycles.trouble
        if failing := self.system.env.failures.current_problems():
            state["failing"] = {KEY_BY_TASK.get(task, task): reason for task, reason in failing.items()}
        if state["status"] != previous.get("status"):
            log.info("controller health changed", status=state["status"], missing=missing)
        self.system.env.published.health = state
        return state


def count_nodes_and_jobs(
    cluster: Cluster | None, hidden_nodes: int = 0, is_hidden: Callable[[Job], bool] | None = None
) -> dict[str, Any]:
    """Return the node and job counts for /health.

    FUTURE nodes, nodes in the bit mask `hidden_nodes` and jobs that match `is_hidden` are excluded.
    """
    if cluster is None:
        return EMPTY_COUNTS
    present = (node for node in cluster.nodes.values() if node.state is not NodeState.FUTURE)
    nodes = [node for node in present if not (hidden_nodes and hidden_nodes >> node.index & 1)]
    active = map(cluster.jobs.__getitem__, cluster.active)
    running = sum(1 for job in active if job.state is JobState.RUNNING and not (is_hidden and is_hidden(job)))
    pending = len(cluster.pending) - (
        sum(is_hidden(cluster.jobs[job_id]) for job_id in cluster.pending) if is_hidden else 0
    )
    for array_job in (cluster.jobs[job_id] for job_id in cluster.arrays if job_id in cluster.pending):
        if array_job.array is not None and array_job.array.waiting and not (is_hidden and is_hidden(array_job)):
            pending += array_job.array.waiting.bit_count() - 1
    total, down = len(nodes), sum(1 for node in nodes if node.is_unexpectedly_down)
    return {
        "nodes": {"total": total, "up": total - down, "down": down},
        "jobs": {"running": running, "pending": pending},
    }
