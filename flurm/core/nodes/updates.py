"""`scontrol update NodeName=`: an administrator changes nodes' fields, reasons and states (`ordered_states`)."""

from collections.abc import Iterable

from flurm.core.around.trigger_events import note
from flurm.core.commands import UpdateNode
from flurm.core.effects import Done, Effect, Rejected, Reply, ScheduleSoon
from flurm.core.nodes.numbering import with_members
from flurm.core.nodes.ordered_states import RESUME_IN_TIME, is_in_service, set_state, why_not
from flurm.core.nodes.power import states as power
from flurm.core.nodes.power.ceiling import Ceiling
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.places.names import BadNodeList, expand, known_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.record import as_fields
from flurm.core.records.tables import put_node
from flurm.core.records.triggers import TriggerKind

_ONE_EACH = ("address", "hostname", "instance_id", "instance_type")


def update(cluster: Cluster, command: UpdateNode) -> Outcome:
    """An administrator changes nodes' states and fields; one that cannot have a state keeps no other from it."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    names = known_nodes(cluster, command.names)
    if names is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    own = _each_its_own(command.changes, len(names)) if cluster.machine_version >= 2 else {}
    if own is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME, "expected one address, host name or instance for each node")
    if command.state == "power_up" and Ceiling(cluster).bars(cluster.mask_of(names)):
        return rejected(
            cluster, Refusal.MAX_POWERED_NODES, "more nodes would be powered up than max_powered_nodes allows"
        )
    effects: list[Effect] = []
    reply: Reply = Done()
    is_each_once = not own and cluster.machine_version >= 2  # sinfo -N lists a node for each of its partitions
    for place, name in enumerate(dict.fromkeys(names) if is_each_once else names):
        if command.state == RESUME_IN_TIME and not 0 < cluster.nodes[name].resume_s <= command.now_s:
            continue  # an administrator has come in between
        node = _edited(cluster, cluster.nodes[name], command, {field: each[place] for field, each in own.items()})
        cluster = put_node(cluster, node)
        if command.state is None:
            continue
        verdict = set_state(cluster, node, command)
        if not isinstance(verdict, Refusal):
            cluster, more = verdict
            effects += more
        elif cluster.machine_version < 2:
            return rejected(cluster, verdict)
        else:
            reply = Rejected(verdict, why_not(cluster, node, command.state))
    return Outcome(_concluded(cluster, names, command), reply, (*effects, ScheduleSoon()))


def _edited(cluster: Cluster, node: Node, command: UpdateNode, own: dict[str, str]) -> Node:
    """The node with the command's fields and reason; `own` is its share of those that are given as lists."""
    if command.state is not None:
        node = node.with_(resume_s=0)
    if cluster.settings.power and command.changes.keys() & {"address", "hostname"}:
        node = power.about_to_move(node)
    if command.changes:
        node = node.with_(**as_fields(command.changes) | own)
    if command.reason is not None:
        node = node.with_(reason=command.reason or None, reason_s=command.now_s, reason_uid=command.user_id)
    return node


def _concluded(cluster: Cluster, names: Iterable[str], command: UpdateNode) -> Cluster:
    """Nodes in service keep no reason, partitions follow the nodes' features, and triggers hear of new states."""
    if command.reason and cluster.machine_version >= 2:
        for node in filter(is_in_service, [cluster.nodes[name] for name in names]):
            cluster = put_node(cluster, node.without_reason())
    if command.changes:
        cluster = with_members(cluster, command.now_s)
    if command.state is not None:
        cluster = note(cluster, TriggerKind.RECONFIG)
    return cluster.with_(nodes_changed_s=command.now_s)


def _each_its_own(changes: dict[str, object], count: int) -> dict[str, list[str]] | None:
    """What is given as a list, one for each node; None where such a list is not as long as that of the nodes."""
    try:
        lists = {field: expand(str(text)) for field, text in changes.items() if text and field in _ONE_EACH}
    except BadNodeList:
        return None
    own = {field: each for field, each in lists.items() if len(each) > 1}
    return own if all(len(each) == count for each in own.values()) else None
