"""Record node and controller events for triggers. Nothing is recorded while no trigger is set."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.triggers import TriggerEvents, TriggerKind


def node_change_events(before: Node, after: Node) -> int:
    """Return the `TriggerKind` mask of the events that a node change causes."""
    old, new = _node_conditions(before), _node_conditions(after)
    kinds = new & ~old
    if old & TriggerKind.DOWN and not new & TriggerKind.DOWN:
        kinds |= TriggerKind.UP
    out_of_service = TriggerKind.DOWN | TriggerKind.DRAINED | TriggerKind.DRAINING | TriggerKind.FAIL
    if old & out_of_service and not new & out_of_service:
        kinds |= TriggerKind.RESUME
    return int(kinds)


def _node_conditions(node: Node) -> TriggerKind:
    """Return the trigger conditions that hold for a node. An issued reboot does not count as DOWN."""
    kinds = TriggerKind(0)
    if node.state is NodeState.DOWN and not node.flags & NodeFlag.REBOOT_ISSUED:
        kinds |= TriggerKind.DOWN
    if node.flags & NodeFlag.FAIL:
        kinds |= TriggerKind.FAIL
    if node.flags & NodeFlag.DRAIN:
        kinds |= TriggerKind.DRAINING if node.jobs else TriggerKind.DRAINED
    return kinds


def record_node_change(cluster: Cluster, before: Node, after: Node) -> Cluster:
    """Record the trigger events caused by a node change, if any trigger is set."""
    if not cluster.triggers or not (kinds := node_change_events(before, after)):
        return cluster
    events = cluster.trigger_events or TriggerEvents()
    nodes = events.nodes.set(after.name, events.nodes.get(after.name, 0) | kinds)
    return cluster.with_(trigger_events=events.with_(nodes=nodes))


def record_trigger_event(cluster: Cluster, kinds: int) -> Cluster:
    """Record trigger events that do not concern a node, if any trigger is set."""
    if not cluster.triggers or not kinds:
        return cluster
    events = cluster.trigger_events or TriggerEvents()
    return cluster.with_(trigger_events=events.with_(other=events.other | kinds))
