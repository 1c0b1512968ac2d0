"""Node updates (`scontrol update NodeName=`). State transitions are in `admin_states`."""

from flurm.core.commands import UpdateNode
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Done, Effect, Rejected, Reply, ScheduleSoon
from flurm.core.nodes import architecture
from flurm.core.nodes.admin_states import (
    BACK_IN_SERVICE,
    RESUME_AFTER_EXPIRED,
    explain_rejection,
    is_in_service,
    set_state,
)
from flurm.core.nodes.health import quarantine
from flurm.core.nodes.numbering import recompute_partitions
from flurm.core.nodes.power import states as power
from flurm.core.nodes.power.max_powered import PoweredNodeLimit
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.record import restore_tuples
from flurm.core.records.tables import put_node
from flurm.core.records.triggers import TriggerKind
from flurm.core.scripts.trigger_events import record_trigger_event
from flurm.core.select.node_names import NodeListError, expand, known_nodes

_PER_NODE_FIELDS = ("address", "hostname", "instance_id", "instance_type")


def update(cluster: Cluster, command: UpdateNode) -> Outcome:
    """Change the fields and states of nodes. Requires an administrator."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    names = known_nodes(cluster, command.names)
    if names is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    return update_nodes(cluster, names, command)


@versioned
def update_nodes(cluster: Cluster, names: list[str], command: UpdateNode) -> Outcome:
    """Update each named node. An invalid transition for one node does not block the others."""
    per_node = _expand_per_node_values(command.changes, len(names))
    if per_node is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME, "expected one address, host name or instance for each node")
    if (refusal := check_power_limit(cluster, names, command)) is not None:
        return Outcome(cluster, refusal)
    effects: list[Effect] = []
    reply: Reply = Done()
    deduplicate = not per_node  # sinfo -N lists a node once per partition
    for index, name in enumerate(dict.fromkeys(names) if deduplicate else names):
        if is_stale_resume(cluster.nodes[name], command):
            continue
        node = with_field_changes(
            cluster, cluster.nodes[name], command, {field: values[index] for field, values in per_node.items()}
        )
        cluster = put_node(cluster, node)
        overridden = _override_quarantine(cluster, name, command)
        was_only_avoided = overridden.avoided_nodes is not cluster.avoided_nodes and is_in_service(node)
        if command.state is None or was_only_avoided:
            cluster = overridden
            continue
        result = set_state(overridden, node, command)
        if not isinstance(result, Refusal):
            cluster, new_effects = result
            effects += new_effects
        else:
            reply = Rejected(result, explain_rejection(cluster, node, command.state))
    if command.reason:
        for node in filter(is_in_service, [cluster.nodes[name] for name in names]):
            cluster = put_node(cluster, node.without_reason())
    return Outcome(finish_update(cluster, command), reply, (*effects, ScheduleSoon()))


def _override_quarantine(cluster: Cluster, name: str, command: UpdateNode) -> Cluster:
    """Clear the evidence against a node that is resumed, or make a quarantine the administrator's own drain."""
    if command.state in BACK_IN_SERVICE:
        return quarantine.clear_evidence(cluster, name)
    takes_over = command.state in ("drain", "fail", "down") or command.reason is not None
    return quarantine.hand_over(cluster, name) if takes_over else cluster


def check_power_limit(cluster: Cluster, names: list[str], command: UpdateNode) -> Rejected | None:
    """Reject a request to power up more nodes than max_powered_nodes allows."""
    if command.state == "power_up" and PoweredNodeLimit(cluster).would_exceed(cluster.mask_of(names)):
        return Rejected(Refusal.MAX_POWERED_NODES, "more nodes would be powered up than max_powered_nodes allows")
    return None


def is_stale_resume(node: Node, command: UpdateNode) -> bool:
    """Return whether the command is for an expired ResumeAfter that an administrator has changed since."""
    return command.state == RESUME_AFTER_EXPIRED and not 0 < node.resume_s <= command.now_s


def with_field_changes(cluster: Cluster, node: Node, command: UpdateNode, per_node: dict[str, str]) -> Node:
    """Apply an update's fields and reason to a node. `per_node` has its values from list-valued fields."""
    if command.state is not None:
        node = node.with_(resume_s=0)
    if cluster.settings.power and command.changes.keys() & {"address", "hostname"}:
        node = power.save_configured_address(node)
    if command.changes:
        node = architecture.with_feature(cluster, node.with_(**restore_tuples(command.changes) | per_node))
    if command.reason is not None:
        node = node.with_(reason=command.reason or None, reason_s=command.now_s, reason_uid=command.user_id)
    return node


def finish_update(cluster: Cluster, command: UpdateNode) -> Cluster:
    """Recompute the partitions and record a trigger event after nodes were updated."""
    if command.changes:
        cluster = recompute_partitions(cluster, command.now_s)
    if command.state is not None:
        cluster = record_trigger_event(cluster, TriggerKind.RECONFIG)
    return cluster.with_(nodes_changed_s=command.now_s)


def _expand_per_node_values(changes: dict[str, object], count: int) -> dict[str, list[str]] | None:
    """Expand the fields that list one value per node. Return None if a list is invalid or has the wrong length."""
    try:
        lists = {field: expand(str(text)) for field, text in changes.items() if text and field in _PER_NODE_FIELDS}
    except NodeListError:
        return None
    per_node = {field: values for field, values in lists.items() if len(values) > 1}
    return per_node if all(len(values) == count for values in per_node.values()) else None
