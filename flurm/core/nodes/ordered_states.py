"""`scontrol update NodeName= State=`: what each state that an administrator orders makes of one node."""

from flurm.core import rejection_texts
from flurm.core.commands import UpdateNode
from flurm.core.effects import Effect, PingNodes
from flurm.core.nodes import future, reboots
from flurm.core.nodes.numbering import put_reshaped
from flurm.core.nodes.power import states as power
from flurm.core.nodes.registration import clear, set_down
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal, Sleep
from flurm.core.records.nodes import TAKEN_OUT, Node
from flurm.core.records.tables import put_node

RESUME_IN_TIME = "resume_in_time"
"""The order for nodes whose ResumeAfter is over."""
_BACK_IN_SERVICE = ("undrain", "resume", "idle", RESUME_IN_TIME)
_RESUMABLE = TAKEN_OUT | NodeFlag.POWERING_DOWN
_DRAINS = NodeFlag.DRAIN | NodeFlag.POWER_DRAIN

_Verdict = tuple[Cluster, tuple[Effect, ...]] | Refusal


def set_state(cluster: Cluster, node: Node, command: UpdateNode) -> _Verdict:
    """The cluster with the node in the command's state, and what follows from that; or why it cannot have it."""
    if _is_invalid(cluster, node):
        is_away = node.sleep or node.is_off or node.state is NodeState.FUTURE
        if command.state == "future" or (is_away and command.state in _BACK_IN_SERVICE):
            # Nobody asks it to register while it is away. It is judged anew when it comes.
            node = node.with_(flags=node.flags & ~NodeFlag.INVALID_REG, stays_drained=False)
        elif command.state in _BACK_IN_SERVICE:
            return _resume_invalid(cluster, node, command)
    match command.state:
        case "drain" | "undrain" | "fail" | "no_respond" as order:
            return _settle(cluster, _flagged(cluster, node, order), command)
        case "resume" | "idle" | "resume_in_time":
            return _resume(cluster, node, command)
        case "cancel_reboot" if cancelled := reboots.cancel(cluster, node):
            return _settle(cluster, cancelled, command)
        case "future":
            return _put_aside(cluster, node)
        case "down":
            return set_down(cluster, reboots.when_set_down(cluster, node), None, command.user_id, command.now_s)
        case str(order) if order in power.ORDERS and cluster.settings.power and node.state is not NodeState.FUTURE:
            cluster = put_node(cluster, power.ordered(node if order == "power_up" else reboots.dropped(node), order))
            return clear(cluster, node.name, node.jobs if order == "power_down_force" else (), command.now_s)
    return Refusal.INVALID_NODE_STATE


def why_not(cluster: Cluster, node: Node, state: str) -> str | None:
    """What a refusal of this state leaves unsaid."""
    if node.flags & NodeFlag.INVALID_REG and state in _BACK_IN_SERVICE:
        return rejection_texts.INVALID_REGISTRATION.render(cluster, name=node.name)
    return f"{node.name} runs jobs: use State=RESUME" if state == "idle" else None


def is_in_service(node: Node) -> bool:
    """Whether there is nothing that a reason could explain."""
    is_away = node.state in (NodeState.DOWN, NodeState.FUTURE) or node.sleep or node.reboot is not None
    return not (is_away or node.flags & (_RESUMABLE | NodeFlag.POWER_DOWN))


def _is_invalid(cluster: Cluster, node: Node) -> bool:
    return bool(node.flags & NodeFlag.INVALID_REG) and cluster.machine_version >= 2


def _flagged(cluster: Cluster, node: Node, order: str) -> Node:
    """DRAIN and FAIL take each other's place; under the first release's rules a node can have both."""
    fail, drains = (NodeFlag.FAIL, _DRAINS) if cluster.machine_version >= 2 else (NodeFlag.NONE, NodeFlag.NONE)
    lost, gained = {
        "drain": (NodeFlag.POWER_DRAIN | fail, NodeFlag.DRAIN),
        "undrain": (_DRAINS | fail, NodeFlag.NONE),
        "fail": (drains, NodeFlag.FAIL),
        "no_respond": (NodeFlag.NONE, NodeFlag.NO_RESPOND),
    }[order]
    if order == "drain" and _is_invalid(cluster, node):
        node = node.with_(stays_drained=True)
    return node.with_(flags=node.flags & ~lost | gained)


def _resume(cluster: Cluster, node: Node, command: UpdateNode) -> _Verdict:
    has_new_rules = cluster.machine_version >= 2
    wants_idle = command.state == "idle" and has_new_rules
    is_to_reboot = node.reboot is not None and has_new_rules
    if node.state is NodeState.IDLE and not node.flags & _RESUMABLE and not is_to_reboot:
        return (cluster, ()) if wants_idle else Refusal.INVALID_NODE_STATE
    is_at_work = any(cluster.jobs[job_id].state is JobState.RUNNING for job_id in node.jobs)
    if wants_idle and is_at_work:
        return Refusal.INVALID_NODE_STATE
    is_to_be_ended = node.sleep is Sleep.ASLEEP and node.flags & NodeFlag.POWER_DOWN and not is_at_work
    node = reboots.dropped(node)
    node = _resumed(node if command.state == "idle" else power.resumed(node))
    if is_to_be_ended and has_new_rules:  # a job would keep SuspendProgram from its instance
        node = power.ordered(node, "power_down_asap")
    if node.state is NodeState.FUTURE and has_new_rules:
        node = node.with_(state=NodeState.UNKNOWN)
    return _settle(cluster, node, command)


def _resume_invalid(cluster: Cluster, node: Node, command: UpdateNode) -> _Verdict:
    """Only registering with all that is configured brings it back; after ResumeAfter nothing else keeps it out."""
    if command.state != RESUME_IN_TIME:
        return Refusal.INVALID_NODE_STATE
    node = _resumed(reboots.dropped(node))
    node = node.with_(flags=node.flags | NodeFlag.DRAIN, stays_drained=False)
    return put_reshaped(cluster, node, command.now_s), (PingNodes((node.name,)),)


def _put_aside(cluster: Cluster, node: Node) -> _Verdict:
    if node.jobs or node.completing_jobs:
        return Refusal.NODES_BUSY
    node = _resumed(reboots.dropped(future.given_back(node)))
    return put_node(cluster, node.with_(state=NodeState.FUTURE, reason=None)), ()


def _settle(cluster: Cluster, node: Node, command: UpdateNode) -> _Verdict:
    """Keep the changed node and ask it how it is. Jobs do not wait for the boot of one that was taken out."""
    stays_down = node.state is NodeState.DOWN and cluster.machine_version >= 2
    takes_reason = command.reason is not None and (command.state == "undrain" or cluster.machine_version < 2)
    if command.state in _BACK_IN_SERVICE and not (takes_reason or stays_down):
        node = node.without_reason()
    is_given_up = node.sleep and command.state in ("drain", "fail") and cluster.machine_version >= 2
    cluster = put_reshaped(cluster, node, command.now_s)
    cluster, lost = clear(cluster, node.name, node.jobs if is_given_up else (), command.now_s)
    return cluster, (*lost, PingNodes((node.name,)))


def _resumed(node: Node) -> Node:
    flags = node.flags & ~(TAKEN_OUT | NodeFlag.POWER_DRAIN)
    if node.state is NodeState.DOWN:
        return node.with_(state=NodeState.IDLE, flags=flags)
    return node.with_(flags=flags)
