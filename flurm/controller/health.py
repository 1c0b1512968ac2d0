"""Checks of whether a controller makes progress: its actors run, its nodes respond and its jobs launch."""

from collections.abc import Mapping
from typing import Any

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.membership import Membership
from flurm.core.nodes.heartbeats.liveness import is_monitored
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.otp.runtime.system import SystemCore
from flurm.watchdog.monitor import Watchdog
from flurm.watchdog.policy import StallRule

JOBS_PER_TIMEOUT, NODES_PER_TIMEOUT = 50_000, 2_500
"""The actors' timeouts grow by their base value for each this many jobs and nodes."""
STEP_DOWN_TIMEOUT_S = 5.0
_EXPECTED_SILENCE = int(NodeFlag.POWERING_UP | NodeFlag.REBOOT_ISSUED | NodeFlag.DRAIN)


def create_watchdog(system: SystemCore[Any], rules: Mapping[str, StallRule]) -> Watchdog:
    """Create a controller's watchdog, whose timeouts grow with the cluster and which can transfer leadership."""
    env: BaseEnvironment = system.env

    def timeout_factor() -> float:
        """Return the multiplier of the actors' timeouts for the current size of the cluster."""
        cluster = env.published.applied.cluster
        return 1 + len(cluster.jobs) / JOBS_PER_TIMEOUT + len(cluster.nodes) / NODES_PER_TIMEOUT

    return Watchdog(
        system,
        rules,
        timeout_factor=timeout_factor,
        is_leader=lambda: env.published.leader == env.config.member_name and len(env.published.members.voters) > 1,
        step_down=lambda: Membership(system).step_down(STEP_DOWN_TIMEOUT_S),
    )


def with_stuck_actors(report: dict[str, Any], watchdog: Watchdog | None) -> dict[str, Any]:
    """Return a health report with the stuck actors added, and with their effect on its status and readiness."""
    if watchdog is None or not (samples := [stall.sample for stall in watchdog.stuck]):
        return report
    report = report | {"stuck": {each.name: "suspended" if each.is_suspended else "no progress" for each in samples}}
    if any(sample.rule.affects_health for sample in samples):
        report["status"] = "unhealthy"
    if any(sample.rule.is_essential for sample in samples):
        report["ready"] = False
    return report


def describe_node_outage(cluster: Cluster) -> str | None:
    """Return a description of the problem if some nodes should respond but no node does.

    A node need not respond if it has never registered, is drained, is powered down or is booting.
    """
    silent = 0
    for node in cluster.nodes.values():
        if node.facts is not None and is_monitored(node):
            if not node.flags & NodeFlag.NO_RESPOND:
                return None
            silent += not (node.sleep or int(node.flags) & _EXPECTED_SILENCE)
    return "no node responds; check the node daemons and the network" if silent else None
