"""Rules of machine version 1: node updates, reboots and registration."""

from flurm.core.commands import NodesMissing, UpdateNode
from flurm.core.compat.dispatch import as_of
from flurm.core.effects import Effect, PingNodes, ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.nodes import admin_states, reboots, registration
from flurm.core.nodes import updates as node_updates
from flurm.core.nodes.admin_states import set_state
from flurm.core.nodes.numbering import put_node_with_features
from flurm.core.nodes.power import states as power
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_node


def survives_node_failure(cluster: Cluster, job: Job, node: str) -> bool:
    """Ignore --no-kill. A job cannot continue with fewer nodes.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def has_invalid_registration(cluster: Cluster, node: Node) -> bool:
    """Let an administrator resume a node with an invalid registration like any other.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def with_state_flags(cluster: Cluster, node: Node, state: str) -> Node:
    """Set DRAIN and FAIL independently of each other. UNDRAIN does not clear FAIL.

    This is the old rule of state machine version 1.
    """
    kept = node.flags & (admin_states.DRAIN_FLAGS if state == "fail" else NodeFlag.FAIL)
    changed = as_of(2, admin_states.with_state_flags)(cluster, node, state)
    return changed.with_(flags=changed.flags | kept)


def resume(cluster: Cluster, node: Node, command: UpdateNode) -> admin_states.TransitionResult:
    """Clear a node's out-of-service state for State=RESUME or State=IDLE, with no special cases.

    A node in service is rejected, also for State=IDLE or if it has a pending reboot. State=IDLE is accepted for a node
    that runs jobs. A FUTURE node stays FUTURE. A node can get jobs before its instance is terminated. This is the old
    rule of state machine version 1.
    """
    if node.state is NodeState.IDLE and not node.flags & admin_states.RESUMABLE_FLAGS:
        return Refusal.INVALID_NODE_STATE
    node = reboots.without_reboot(node)
    node = admin_states.clear_out_of_service(node if command.state == "idle" else power.skip_suspend_timeout(node))
    return admin_states.store_and_ping(cluster, node, command)


def store_and_ping(cluster: Cluster, node: Node, command: UpdateNode) -> admin_states.TransitionResult:
    """Store and ping a node without evicting the jobs that wait for it to power up.

    A resumed node takes the command's reason, and UNDRAIN clears the reason of a DOWN node. This is the old rule of
    state machine version 1.
    """
    if command.state in admin_states.BACK_IN_SERVICE and command.reason is None:
        node = node.without_reason()
    return put_node_with_features(cluster, node, command.now_s), (PingNodes((node.name,)),)


def is_drained_or_failing(cluster: Cluster, node: Node) -> bool:
    """Return whether the node has the DRAIN flag, ignoring FAIL.

    A failing node therefore loses its reason after an outage, a reboot or a failed script. This is the old rule of
    state machine version 1.
    """
    return bool(node.flags & NodeFlag.DRAIN)


def needs_gres_report(cluster: Cluster, node: Node) -> bool:
    """Never ask a node for its devices, because the state does not store them.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def on_set_down(cluster: Cluster, node: Node) -> Node:
    """Cancel a requested reboot too when the node is set DOWN.

    This is the old rule of state machine version 1.
    """
    return reboots.without_reboot(node)


def reason_before_reboot(cluster: Cluster, node: Node) -> str | None:
    """Drop the reason of a DOWN node, and keep the notes of an earlier reboot otherwise.

    This is the old rule of state machine version 1.
    """
    return None if node.state is NodeState.DOWN else node.reason


def clear_configured_reason(cluster: Cluster, node: Node) -> Node:
    """Keep a node's configured reason after its first registration.

    This is the old rule of state machine version 1.
    Returns `node` unchanged.
    """
    return node


def mark_invalid(cluster: Cluster, node: Node, fault: str, now_s: int) -> Node:
    """Flag a node INVALID_REG because of `fault`, forgetting that it was drained before.

    This is the old rule of state machine version 1.
    """
    return as_of(2, registration.mark_invalid)(cluster, node, fault, now_s).with_(stays_drained=False)


def clear_invalid(cluster: Cluster, node: Node) -> Node:
    """Leave a node's INVALID_REG flag set when it registers validly.

    Only `return_to_service` clears it, which the registration after a reboot does not reach. This is the old rule of
    state machine version 1.
    Returns `node` unchanged.
    """
    return node


def return_to_service(cluster: Cluster, node: Node) -> Node:
    """Undrain every node whose registration was invalid, and leave a FUTURE node in that state.

    This is the old rule of state machine version 1.
    """
    if node.flags & NodeFlag.INVALID_REG:
        node = node.with_(flags=node.flags & ~(NodeFlag.INVALID_REG | NodeFlag.DRAIN), reason=None, reason_s=0)
    return node if node.state is NodeState.FUTURE else as_of(2, registration.return_to_service)(cluster, node)


def requeue_for_lost_node(cluster: Cluster, job: Job, names: tuple[str, ...], now_s: int) -> Outcome:
    """Requeue without a reason or delay, although an old slurmd may then skip the Prolog.

    This is the old rule of state machine version 1.
    """
    return lifecycle.requeue(cluster, job, now_s, delay=False)


def mark_not_responding(cluster: Cluster, node: Node, command: NodesMissing) -> tuple[Cluster, tuple[Effect, ...]]:
    """Mark a node as not responding, even a FUTURE one, and set it DOWN if the command says so.

    Setting it DOWN overwrites the reason of a drained node. This is the old rule of state machine version 1.
    """
    node = node.with_(flags=node.flags | NodeFlag.NO_RESPOND)
    cluster = put_node(cluster, node)
    if not command.down:
        return cluster, ()
    return registration.set_down(cluster, node, command.reason, 0, command.now_s)


def update_nodes(cluster: Cluster, names: list[str], command: UpdateNode) -> Outcome:
    """Apply `scontrol update` to the nodes in order, and stop at the first invalid transition.

    A list of addresses, hostnames or instances is not split among the nodes. A node that is named twice is changed
    twice. A node in service can have a reason. This is the old rule of state machine version 1.
    """
    if (refusal := node_updates.check_power_limit(cluster, names, command)) is not None:
        return Outcome(cluster, refusal)
    effects: list[Effect] = []
    for name in names:
        if node_updates.is_stale_resume(cluster.nodes[name], command):
            continue
        node = node_updates.with_field_changes(cluster, cluster.nodes[name], command, {})
        cluster = put_node(cluster, node)
        if command.state is None:
            continue
        result = set_state(cluster, node, command)
        if isinstance(result, Refusal):
            return rejected(cluster, result)
        cluster, new_effects = result
        effects += new_effects
    return Outcome(node_updates.finish_update(cluster, command), effects=(*effects, ScheduleSoon()))
