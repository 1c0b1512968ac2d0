"""Pure rules for when node daemons run prologs at allocation and HealthCheckProgram.

HealthCheckNodeState follows slurm.conf(5). A round of checks sends one request to each node, and CYCLE spreads the
round over the interval.
"""

import math
from typing import NamedTuple

from flurm.config import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node


def launches_prologs(config: Config) -> bool:
    """Return whether the controller must request prologs, as with any PrologFlags value except Serial."""
    return bool(config.prolog_flags - {"serial"})


def awaits_prologs(config: Config) -> bool:
    """Return whether salloc and srun wait until all nodes have reported the end of their prologs."""
    return bool(config.prolog) and launches_prologs(config) and "nohold" not in config.prolog_flags


class HealthCheckSchedule(NamedTuple):
    """The interval and node states for health checks. An `interval_s` of 0 disables them."""

    interval_s: int
    states: frozenset[str]
    cycles: bool

    @property
    def tick_s(self) -> float:
        """The time between two batches of health checks: 1 s with CYCLE, else HealthCheckInterval."""
        return 1.0 if self.cycles and self.interval_s else float(self.interval_s)

    def due_nodes(self, cluster: Cluster, after: str) -> list[str]:
        """Return the nodes to check now, given the last node of the previous batch.

        Nodes that are unresponsive or have never registered are skipped.
        """
        names = list(cluster.node_order)
        if not self.cycles:
            return [name for name in names if self._should_check(cluster.nodes[name])]
        count = min(len(names), math.ceil(len(names) * self.tick_s / self.interval_s))
        first = names.index(after) + 1 if after in names else 0
        batch = [names[(first + offset) % len(names)] for offset in range(count)]
        return [name for name in batch if self._should_check(cluster.nodes[name])]

    def last_in_batch(self, cluster: Cluster, after: str) -> str:
        """Return the last node of the CYCLE health check batch that starts after the node `after`.

        It is returned whether or not it is actually checked.
        """
        names = list(cluster.node_order)
        if not names:
            return ""
        count = min(len(names), math.ceil(len(names) * self.tick_s / self.interval_s))
        first = names.index(after) + 1 if after in names else 0
        return names[(first + count - 1) % len(names)]

    def _should_check(self, node: Node) -> bool:
        """Return whether a node is registered, responsive, powered on and in a HealthCheckNodeState.

        FUTURE nodes are never checked.
        """
        if (
            node.facts is None
            or node.flags & NodeFlag.NO_RESPOND
            or node.state is NodeState.FUTURE
            or node.is_powered_off
        ):
            return False
        return "any" in self.states or bool(self.states & _health_check_states(node))


def health_check_schedule(config: Config) -> HealthCheckSchedule:
    """Build the configured schedule. The default state is ANY; START_ONLY and REBOOT_ONLY disable it."""
    states = config.health_check_node_state - {"cycle"} or frozenset({"any"})
    is_enabled = config.health_check_program is not None and not states & {"start_only", "reboot_only"}
    interval_s = config.health_check_interval if is_enabled else 0
    return HealthCheckSchedule(interval_s, states, "cycle" in config.health_check_node_state)


def is_check_due_after_boot(config: Config, node: Node | None, boot_s: int) -> bool:
    """Return whether REBOOT_ONLY is set and a node that registers with this boot time completes a reboot."""
    reboot = (node.job_boot or node.reboot) if node else None
    return reboot is not None and 0 < reboot.issued_s < boot_s and "reboot_only" in config.health_check_node_state


def _health_check_states(node: Node) -> frozenset[str]:
    """Return the HealthCheckNodeState values that match a node."""
    match node.display_state:
        case NodeState.ALLOCATED:
            return frozenset({"alloc"})
        case NodeState.MIXED:
            return frozenset({"mixed"})
        case NodeState.IDLE:
            return frozenset({"idle"} if node.flags & NodeFlag.DRAIN else {"idle", "nondrained_idle"})
    return frozenset()
