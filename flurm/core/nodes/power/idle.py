"""Which nodes are no longer needed, and how long things may take on a node."""

from collections.abc import Iterator

from flurm.core.places.names import BadNodeList, expand
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.power import Kept, PowerSaving

_FLAGS = {
    "CLOUD": NodeFlag.CLOUD, "DRAIN": NodeFlag.DRAIN, "DYNAMIC_NORM": NodeFlag.DYNAMIC_NORM, "FAIL": NodeFlag.FAIL,
    "INVALID_REG": NodeFlag.INVALID_REG, "NOT_RESPONDING": NodeFlag.NO_RESPOND,
}  # fmt: skip


class Span:
    """One of the three times, in seconds: for a node the longest that one of its partitions has, else the cluster's."""

    def __init__(self, cluster: Cluster, field: str, usual_s: int) -> None:
        own = ((getattr(each, field), int(each.node_mask)) for each in cluster.partitions.values())
        self._own: list[tuple[int, int]] = sorted((each for each in own if each[0] is not None), reverse=True)
        self._usual_s = usual_s
        self.longest_s = max([usual_s, *(span_s for span_s, _ in self._own)])

    def of(self, node: Node) -> int:
        """That of this node."""
        for span_s, nodes in self._own:
            if nodes >> node.index & 1:
                return span_s
        return self._usual_s


def spare(cluster: Cluster, power: PowerSaving, empty: list[Node], now_s: int) -> list[Node]:
    """Of nodes that are up and have no job, those that have had none for their SuspendTime and are not kept."""
    span = Span(cluster, "suspend_time_s", power.suspend_time_s)
    found = [node for node in empty if now_s - (node.last_busy_s or cluster.configured_s) >= span.of(node)]
    if not found:
        return []
    kept = _kept_places(cluster, power.kept)
    states = {word.upper() for word in power.kept.states}
    flags = sum(_FLAGS.get(word, 0) for word in states)
    going = {
        node.name: node
        for node in found
        if not (kept >> node.index & 1 or node.flags & flags or (node.state is NodeState.DOWN and "DOWN" in states))
    }
    for names, count in sorted(_lists(power.kept), key=lambda each: each[1] is not None) if going else ():
        for name in names if count is None else _still_needed(cluster, names, count, going):
            going.pop(name, None)
    return list(going.values())


def unclaimed(cluster: Cluster, going: list[Node]) -> list[Node]:
    """But for nodes of a job that others have been preempted for. While one of them powers down it could not start,
    they would have the rest again, and be preempted once more."""
    claimed = 0
    for job in map(cluster.jobs.__getitem__, cluster.planned if going else ()):
        claimed |= job.planned_nodes if job.is_heir else 0
    return [node for node in going if not claimed >> node.index & 1]


def _kept_places(cluster: Cluster, kept: Kept) -> int:
    """The nodes that partitions, reservations and the plans of waiting jobs keep, as a mask."""
    states, mask = {word.upper() for word in kept.states}, 0
    for partition in filter(None, map(cluster.partitions.get, kept.partitions)):
        mask |= partition.node_mask
    for each in cluster.reservations.values():
        if each.has_begun and ("RESERVED" in states or ("MAINTENANCE" in states and each.has("MAINT"))):
            mask |= cluster.mask_of([name for name in each.nodes if name in cluster.nodes])
    for job_id in cluster.planned if "PLANNED" in states else ():
        mask |= cluster.jobs[job_id].planned_nodes
    return mask


def _still_needed(cluster: Cluster, names: list[str], count: int, going: dict[str, Node]) -> list[str]:
    """Which of those that would go have to stay, for so many of these nodes to be in service."""
    serving = [node.name for node in filter(None, map(cluster.nodes.get, names)) if node.is_up and node.is_schedulable]
    leaving = [name for name in serving if name in going]
    return leaving[: max(0, count - (len(serving) - len(leaving)))]


def _lists(kept: Kept) -> Iterator[tuple[list[str], int | None]]:
    return filter(None, map(kept_list, kept.nodes))


def kept_list(word: str) -> tuple[list[str], int | None] | None:
    """The names in a word of SuspendExcNodes, and how many of them stay (None: all). None for any other word."""
    names, colon, count = word.partition(":")
    if colon and not (count.isascii() and count.isdecimal() and len(count) < 10):
        return None
    try:
        return expand(names), int(count) if colon else None
    except BadNodeList:
        return None
