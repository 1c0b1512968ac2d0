"""Node state changes requested by an administrator (`scontrol update NodeName= State=`)."""

from flurm.core import rejection_texts
from flurm.core.commands import UpdateNode
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, PingNodes
from flurm.core.nodes import future, reboots
from flurm.core.nodes.numbering import put_node_with_features
from flurm.core.nodes.power import states as power
from flurm.core.nodes.registration import evict_jobs, set_down
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal, SleepState
from flurm.core.records.nodes import OUT_OF_SERVICE, Node
from flurm.core.records.tables import put_node

RESUME_AFTER_EXPIRED = "resume_in_time"
"""The internal state request for nodes whose ResumeAfter has expired."""
BACK_IN_SERVICE = ("undrain", "resume", "idle", RESUME_AFTER_EXPIRED)
RESUMABLE_FLAGS = OUT_OF_SERVICE | NodeFlag.POWERING_DOWN
DRAIN_FLAGS = NodeFlag.DRAIN | NodeFlag.POWER_DRAIN

TransitionResult = tuple[Cluster, tuple[Effect, ...]] | Refusal


def set_state(cluster: Cluster, node: Node, command: UpdateNode) -> TransitionResult:
    """Apply the requested state to one node. Return (cluster, effects), or an error code if not allowed."""
    if has_invalid_registration(cluster, node):
        is_absent = node.sleep or node.is_powered_off or node.state is NodeState.FUTURE
        if command.state == "future" or (is_absent and command.state in BACK_IN_SERVICE):
            # An absent node is not asked to register. It is validated again when it returns.
            node = node.with_(flags=node.flags & ~NodeFlag.INVALID_REG, stays_drained=False)
        elif command.state in BACK_IN_SERVICE:
            return _resume_invalid(cluster, node, command)
    match command.state:
        case "drain" | "undrain" | "fail" | "no_respond" as state:
            return store_and_ping(cluster, with_state_flags(cluster, node, state), command)
        case "resume" | "idle" | "resume_in_time":
            return resume(cluster, node, command)
        case "cancel_reboot" if cancelled := reboots.cancel(cluster, node):
            return store_and_ping(cluster, cancelled, command)
        case "future":
            return _set_future(cluster, node)
        case "down":
            return set_down(cluster, reboots.on_set_down(cluster, node), None, command.user_id, command.now_s)
        case str(state) if (
            state in power.POWER_REQUESTS and cluster.settings.power and node.state is not NodeState.FUTURE
        ):
            cluster = put_node(
                cluster, power.apply_power_request(node if state == "power_up" else reboots.without_reboot(node), state)
            )
            return evict_jobs(cluster, node.name, node.jobs if state == "power_down_force" else (), command.now_s)
    return Refusal.INVALID_NODE_STATE


def explain_rejection(cluster: Cluster, node: Node, state: str) -> str | None:
    """Return a hint for the administrator whose request for a node state was rejected, or None."""
    if node.flags & NodeFlag.INVALID_REG and state in BACK_IN_SERVICE:
        return rejection_texts.INVALID_REGISTRATION.render(cluster, name=node.name)
    return f"{node.name} runs jobs: use State=RESUME" if state == "idle" else None


def is_in_service(node: Node) -> bool:
    """Return whether the node is in normal service and therefore needs no reason."""
    is_absent = node.state in (NodeState.DOWN, NodeState.FUTURE) or node.sleep or node.reboot is not None
    return not (is_absent or node.flags & (RESUMABLE_FLAGS | NodeFlag.POWER_DOWN))


@versioned
def has_invalid_registration(cluster: Cluster, node: Node) -> bool:
    """Return whether the node must register with all its resources before it can return to service."""
    return bool(node.flags & NodeFlag.INVALID_REG)


@versioned
def with_state_flags(cluster: Cluster, node: Node, state: str) -> Node:
    """Set and clear a node's flags for "drain", "undrain", "fail" or "no_respond".

    DRAIN and FAIL replace each other.
    """
    cleared, added = {
        "drain": (NodeFlag.POWER_DRAIN | NodeFlag.FAIL, NodeFlag.DRAIN),
        "undrain": (DRAIN_FLAGS | NodeFlag.FAIL, NodeFlag.NONE),
        "fail": (DRAIN_FLAGS, NodeFlag.FAIL),
        "no_respond": (NodeFlag.NONE, NodeFlag.NO_RESPOND),
    }[state]
    if state == "drain" and has_invalid_registration(cluster, node):
        node = node.with_(stays_drained=True)
    return node.with_(flags=node.flags & ~cleared | added)


@versioned
def resume(cluster: Cluster, node: Node, command: UpdateNode) -> TransitionResult:
    """Return a node to service for State=RESUME, State=IDLE or an expired ResumeAfter."""
    wants_idle = command.state == "idle"
    has_reboot = node.reboot is not None
    if node.state is NodeState.IDLE and not node.flags & RESUMABLE_FLAGS and not has_reboot:
        return (cluster, ()) if wants_idle else Refusal.INVALID_NODE_STATE
    has_running_jobs = any(cluster.jobs[job_id].state is JobState.RUNNING for job_id in node.jobs)
    if wants_idle and has_running_jobs:
        return Refusal.INVALID_NODE_STATE
    awaits_power_down = node.sleep is SleepState.ASLEEP and node.flags & NodeFlag.POWER_DOWN and not has_running_jobs
    node = reboots.without_reboot(node)
    node = clear_out_of_service(node if command.state == "idle" else power.skip_suspend_timeout(node))
    if awaits_power_down:  # a new job would block SuspendProgram
        node = power.apply_power_request(node, "power_down_asap")
    if node.state is NodeState.FUTURE:
        node = node.with_(state=NodeState.UNKNOWN)
    return store_and_ping(cluster, node, command)


def _resume_invalid(cluster: Cluster, node: Node, command: UpdateNode) -> TransitionResult:
    """Resume a node with an invalid registration, which only ResumeAfter may do.

    The node stays drained until it registers with all its configured resources.
    """
    if command.state != RESUME_AFTER_EXPIRED:
        return Refusal.INVALID_NODE_STATE
    node = clear_out_of_service(reboots.without_reboot(node))
    node = node.with_(flags=node.flags | NodeFlag.DRAIN, stays_drained=False)
    return put_node_with_features(cluster, node, command.now_s), (PingNodes((node.name,)),)


def _set_future(cluster: Cluster, node: Node) -> TransitionResult:
    """Set a node to FUTURE, or return NODES_BUSY if it has jobs."""
    if node.jobs or node.completing_jobs:
        return Refusal.NODES_BUSY
    node = clear_out_of_service(reboots.without_reboot(future.unbind_host(node)))
    return put_node(cluster, node.with_(state=NodeState.FUTURE, reason=None)), ()


@versioned
def store_and_ping(cluster: Cluster, node: Node, command: UpdateNode) -> TransitionResult:
    """Store a changed node and ping it. Jobs that wait for a drained or failed node to boot lose it."""
    stays_down = node.state is NodeState.DOWN
    takes_reason = command.reason is not None and command.state == "undrain"
    if command.state in BACK_IN_SERVICE and not (takes_reason or stays_down):
        node = node.without_reason()
    evicts_jobs = node.sleep and command.state in ("drain", "fail")
    cluster = put_node_with_features(cluster, node, command.now_s)
    cluster, effects = evict_jobs(cluster, node.name, node.jobs if evicts_jobs else (), command.now_s)
    return cluster, (*effects, PingNodes((node.name,)))


def clear_out_of_service(node: Node) -> Node:
    """Clear a node's out-of-service flags and change DOWN to IDLE."""
    flags = node.flags & ~(OUT_OF_SERVICE | NodeFlag.POWER_DRAIN)
    if node.state is NodeState.DOWN:
        return node.with_(state=NodeState.IDLE, flags=flags)
    return node.with_(flags=flags)
