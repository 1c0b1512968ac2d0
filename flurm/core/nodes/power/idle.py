"""Select idle nodes to power down, and resolve the power saving times of each node."""

from collections.abc import Iterator

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.power import PowerSaving, SuspendExclusions
from flurm.core.select.node_names import NodeListError, expand

_FLAGS = {
    "CLOUD": NodeFlag.CLOUD, "DRAIN": NodeFlag.DRAIN, "DYNAMIC_NORM": NodeFlag.DYNAMIC_NORM, "FAIL": NodeFlag.FAIL,
    "INVALID_REG": NodeFlag.INVALID_REG, "NOT_RESPONDING": NodeFlag.NO_RESPOND,
}  # fmt: skip


class PowerTimeSetting:
    """SuspendTime, SuspendTimeout or ResumeTimeout, with its per-partition overrides."""

    def __init__(self, cluster: Cluster, field: str, default_s: int) -> None:
        """Collect the partitions' overrides of a power saving time such as SuspendTime.

        `field` is the `Partition` attribute that holds it, and `default_s` the cluster-wide value.
        """
        overrides = ((getattr(item, field), int(item.node_mask)) for item in cluster.partitions.values())
        self._overrides: list[tuple[int, int]] = sorted(
            (item for item in overrides if item[0] is not None), reverse=True
        )
        self._default_s = default_s
        self._is_suspend_time = field == "suspend_time_s"
        self.max_s = max([default_s, *(seconds for seconds, _ in self._overrides)])

    def for_node(self, node: Node) -> int:
        """Return a node's power saving time in seconds: its own, its partitions' largest, or the cluster's."""
        if node.suspend_time_s is not None and self._is_suspend_time:
            return node.suspend_time_s
        for seconds, nodes in self._overrides:
            if nodes >> node.index & 1:
                return seconds
        return self._default_s


def select_idle_nodes(cluster: Cluster, power: PowerSaving, unused: list[Node], now_s: int) -> list[Node]:
    """Return the unused nodes that have been idle for SuspendTime and are not excluded from power saving."""
    suspend_time = PowerTimeSetting(cluster, "suspend_time_s", power.suspend_time_s)
    idle_nodes = [
        node for node in unused if now_s - (node.last_busy_s or cluster.configured_s) >= suspend_time.for_node(node)
    ]
    if not idle_nodes:
        return []
    excluded = _excluded_mask(cluster, power.exclusions)
    states = {token.upper() for token in power.exclusions.states}
    flags = sum(_FLAGS.get(token, 0) for token in states)
    candidates = {
        node.name: node
        for node in idle_nodes
        if not (excluded >> node.index & 1 or node.flags & flags or (node.state is NodeState.DOWN and "DOWN" in states))
    }
    for names, count in (
        sorted(_parse_node_exclusions(power.exclusions), key=lambda entry: entry[1] is not None) if candidates else ()
    ):
        for name in names if count is None else _nodes_to_keep_up(cluster, names, count, candidates):
            candidates.pop(name, None)
    return list(candidates.values())


def exclude_preemption_targets(cluster: Cluster, candidates: list[Node]) -> list[Node]:
    """Remove from the power-down candidates the nodes planned for a job that has preempted others.

    That job could not start while one of them powers down. The preempted jobs would take the rest and be preempted
    again.
    """
    claimed = 0
    for job in map(cluster.jobs.__getitem__, cluster.planned if candidates else ()):
        claimed |= job.planned_nodes if job.awaits_preemption else 0
    return [node for node in candidates if not claimed >> node.index & 1]


def _excluded_mask(cluster: Cluster, exclusions: SuspendExclusions) -> int:
    """Return the mask of the nodes that SuspendExcParts or SuspendExcStates keep powered up.

    Only the states RESERVED, MAINTENANCE and PLANNED are considered here.
    """
    states, mask = {token.upper() for token in exclusions.states}, 0
    for partition in filter(None, map(cluster.partitions.get, exclusions.partitions)):
        mask |= partition.node_mask
    for reservation in cluster.reservations.values():
        if reservation.has_begun and (
            "RESERVED" in states or ("MAINTENANCE" in states and reservation.has_flag("MAINT"))
        ):
            mask |= cluster.mask_of([name for name in reservation.nodes if name in cluster.nodes])
    for job_id in cluster.planned if "PLANNED" in states else ():
        mask |= cluster.jobs[job_id].planned_nodes
    return mask


def _nodes_to_keep_up(cluster: Cluster, names: list[str], count: int, candidates: dict[str, Node]) -> list[str]:
    """Return the power-down candidates that must stay up so that `count` of the named nodes are in service."""
    serving = [node.name for node in filter(None, map(cluster.nodes.get, names)) if node.is_up and node.is_schedulable]
    leaving = [name for name in serving if name in candidates]
    return leaving[: max(0, count - (len(serving) - len(leaving)))]


def _parse_node_exclusions(exclusions: SuspendExclusions) -> Iterator[tuple[list[str], int | None]]:
    """Iterate over the valid SuspendExcNodes items as (names, count to keep up or None for all)."""
    return filter(None, map(parse_node_exclusion, exclusions.nodes))


def parse_node_exclusion(token: str) -> tuple[list[str], int | None] | None:
    """Parse a SuspendExcNodes item into (names, count to keep or None for all). Return None if invalid."""
    names, colon, count = token.partition(":")
    if colon and not (count.isascii() and count.isdecimal() and len(count) < 10):
        return None
    try:
        return expand(names), int(count) if colon else None
    except NodeListError:
        return None
