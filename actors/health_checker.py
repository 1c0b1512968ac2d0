"""The health checker actor, which summarizes the health of the controller.

Calls: "health" -> the documented JSON (status, consensus, nodes, jobs).
Infos: its own timer, which checks the condition of the processes as well as their existence.
Effects: sets `Published.health` and sweeps `Published.job_counts`.
"""

import time
from typing import Any

import msgspec
import structlog

from flurm.bridge.jobs.single_copies import summarize_single_copies
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.health import describe_node_outage, with_stuck_actors
from flurm.controller.mailbox_depth import overloaded_mailboxes
from flurm.controller.names import CONSENSUS, JOB_MANAGER, NODE_AGENT, NODE_MANAGER, SCHEDULER, STATE_MANAGER
from flurm.core.nodes.gres_validation import count_unconfined_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.storage import damaged_disks, leftovers
from flurm.core.storage.full_disks import full_nodes
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender

FIRST_CHECK_DELAY_S = 0.2
INTERVAL_S = 5.0
"""Also the delay after a restart, so that a checker that crashes on every check does not bring down its supervisors."""
REQUIRED_PROCESSES = (
    CONSENSUS,
    STATE_MANAGER,
    JOB_MANAGER,
    NODE_MANAGER,
    NODE_AGENT,
    SCHEDULER,
    "flurm_acceptor_pool",
)
EMPTY_COUNTS = {"nodes": {"total": 0, "up": 0, "down": 0}, "jobs": {"running": 0, "pending": 0}}

log = structlog.get_logger(__name__)


class HealthChecker(GenServer[ControllerEnvironment]):
    """An actor that periodically computes the controller's health report.

    The controller is ready if all required processes exist and make progress, it is a voting member and it knows a
    leader. It is healthy if, in addition, no other actor is stuck, some node responds and jobs launch. The report
    also lists overloaded processes, skipped tasks, and failures of the log, snapshots, checkpoints and scheduler
    plugins. Those do not make it unhealthy, because it still serves requests.
    """

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Schedule the first health check. The status is "starting" until then."""
        self.send_after(FIRST_CHECK_DELAY_S if self.epoch == 1 else INTERVAL_S, "check")
        return Ok({"status": "starting"})

    def handle_call(self, request: Any, sender: Sender, state: dict[str, Any]) -> Reply:
        """Answer any request with a newly computed health report of the controller."""
        state = self._check(state)
        return Reply(state, state)

    def handle_info(self, message: Any, state: dict[str, Any]) -> NoReply:
        """Refresh the controller's health report when the "check" timer fires, and restart the timer."""
        if message == "check":
            state = self._check(state)
            self.system.env.published.job_counts.sweep()
            self.send_after(INTERVAL_S, "check")
        return NoReply(state)

    def _check(self, previous: dict[str, Any]) -> dict[str, Any]:
        """Build, publish and return the health report, and log a change of status."""
        env = self.system.env
        missing = [name for name in REQUIRED_PROCESSES if self.system.whereis(name) is None]
        consensus = env.published.consensus
        role = consensus.role.value if consensus is not None else "unknown"
        healthy = self._can_serve(role) and not missing and consensus is not None and consensus.leader is not None
        state: dict[str, Any] = {"status": "healthy" if healthy else "unhealthy", "consensus": role}
        state |= EMPTY_COUNTS
        with env.failures.guard("counting nodes and jobs"):
            state |= count_nodes_and_jobs(env.published.known_cluster)
        if consensus is not None and consensus.not_voting:
            state |= {"status": "unhealthy", "not_voting": consensus.not_voting}
        if missing:
            state["missing"] = missing
        state["ready"] = state["status"] == "healthy"
        with env.failures.guard("checking for node and launch outages"):
            if outages := self._outages():
                state |= {"status": "unhealthy", **outages}
        state = with_stuck_actors(state | self._problems(), env.watchdog)
        if state["status"] != previous.get("status"):
            log.info("controller health changed", status=state["status"], missing=missing)
        env.published.health = state
        return state

    def _can_serve(self, role: str) -> bool:
        """Return whether this controller, in the Raft role `role`, is fit to serve clients.

        It must be a voter whose state has not diverged from its peers'. A leader must also have finished taking over.
        """
        published = self.system.env.published
        return (
            published.has_vote(self.system.env.config.member_name)
            and (role != "leader" or published.is_active_leader)
            and published.has_live_version
            and not published.is_diverged
        )

    def _outages(self) -> dict[str, str]:
        """Return the problems that keep all jobs from running although clients are served, by JSON key."""
        env, outages = self.system.env, {}
        if (cluster := env.published.known_cluster) is not None:
            outages["node_failure"] = describe_node_outage(cluster)
            if env.published.is_active_leader:
                outages["launch_failure"] = env.launches.problem(
                    len(cluster.nodes), cluster.settings.slurm_user_id, self.monotonic_s()
                )
        return {key: outage for key, outage in outages.items() if outage}

    def _problems(self) -> dict[str, object]:
        """Return the current problems that the health report lists besides its status, by JSON key."""
        published = self.system.env.published
        cycles, failing = published.cycles, self.system.env.failures.current_problems()
        problems = {
            "overloaded": overloaded_mailboxes(self.system.processes()),
            "log_failure": published.written.failure,
            "snapshot_failure": published.snapshots.failure,
            "checkpoint_failure": published.checkpoints.failure,
            "storage_damage": self.system.env.store.repairs.summary,
            "storage_repaired": self.system.env.store.repairs.last_finished,
            "state_divergence": published.comparison.problem,
            "clocks": published.clocks.warning,
            "unconfined": count_unconfined_nodes(published.known_cluster),
            "damaged_disks": damaged_disks.describe(published.known_cluster, time.time())
            if published.known_cluster
            else None,
            "leftovers": leftovers.describe(published.known_cluster) if published.known_cluster else None,
            "single_copies": _single_copies(published.known_cluster),
            "full_disks": full_nodes(published.known_cluster) if published.known_cluster else None,
            "scheduler_failure": cycles.trouble if cycles is not None else None,
            "failing": failing,
        }
        return {key: problem for key, problem in problems.items() if problem}


def count_nodes_and_jobs(cluster: Cluster | None) -> dict[str, Any]:
    """Return the node and job counts for /health. FUTURE nodes are excluded."""
    if cluster is None:
        return EMPTY_COUNTS
    return {"nodes": count_nodes(cluster), "jobs": _count_jobs(cluster)}


def count_nodes(cluster: Cluster, hidden_nodes: int = 0) -> dict[str, int]:
    """Count the total, up and down nodes, except FUTURE nodes and those in the mask `hidden_nodes`.

    Only nodes that are unexpectedly down count as down.
    """
    present = (node for node in cluster.nodes.values() if node.state is not NodeState.FUTURE)
    nodes = [node for node in present if not (hidden_nodes and hidden_nodes >> node.index & 1)]
    total, down = len(nodes), sum(1 for node in nodes if node.is_unexpectedly_down)
    return {"total": total, "up": total - down, "down": down}


def _count_jobs(cluster: Cluster) -> dict[str, int]:
    """Count the running and pending jobs. Each waiting task of an array counts as one job."""
    active = map(cluster.jobs.__getitem__, cluster.active)
    running = sum(1 for job in active if job.state is JobState.RUNNING)
    pending = len(cluster.pending)
    for array_job in (cluster.jobs[job_id] for job_id in cluster.arrays if job_id in cluster.pending):
        if array_job.array is not None and array_job.array.waiting:
            pending += array_job.array.waiting.bit_count() - 1
    return {"running": running, "pending": pending}


def _single_copies(cluster: Cluster | None) -> dict[str, object] | None:
    single = summarize_single_copies(cluster) if cluster else None
    return msgspec.to_builtins(single) if single and single.jobs else None
