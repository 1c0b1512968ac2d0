"""`scontrol update NodeName=`: an administrator drains and resumes nodes, sets them down, and changes their fields."""

from flurm.core.around.trigger_events import note
from flurm.core.commands import UpdateNode
from flurm.core.effects import (
    Done,
    Effect,
    PingNodes,
    Rejected,
    Reply,
    ScheduleSoon,
)
from flurm.core.nodes import future, reboots
from flurm.core.nodes.numbering import put_reshaped, with_members
from flurm.core.nodes.power import states as power
from flurm.core.nodes.power.ceiling import Ceiling
from flurm.core.nodes.registration import clear, set_down
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.places.names import BadNodeList, expand, known_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal, Sleep
from flurm.core.records.nodes import TAKEN_OUT, Node
from flurm.core.records.record import as_fields
from flurm.core.records.tables import put_node
from flurm.core.records.triggers import TriggerKind

RESUME_IN_TIME = "resume_in_time"
"""The order for nodes whose ResumeAfter is over."""
_BACK_IN_SERVICE = ("undrain", "resume", "idle", RESUME_IN_TIME)
_ONE_EACH = ("address", "hostname", "instance_id", "instance_type")
_RESUMABLE = TAKEN_OUT | NodeFlag.POWERING_DOWN


def update(cluster: Cluster, command: UpdateNode) -> Outcome:
    """An administrator changes nodes' states and fields; one that cannot have a state keeps no other from it."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    names = known_nodes(cluster, command.names)
    if names is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    effects: list[Effect] = []
    reply: Reply = Done()
    own = _each_its_own(command.changes, len(names)) if cluster.machine_version >= 2 else {}
    if own is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME, "expected one address, host name or instance for each node")
    if command.state == "power_up" and Ceiling(cluster).bars(cluster.mask_of(names)):
        return rejected(
            cluster, Refusal.MAX_POWERED_NODES, "more nodes would be powered up than max_powered_nodes allows"
        )
    is_each_once = not own and cluster.machine_version >= 2  # sinfo -N lists a node for each of its partitions
    for place, name in enumerate(dict.fromkeys(names) if is_each_once else names):
        node = cluster.nodes[name]
        if command.state == RESUME_IN_TIME and not 0 < node.resume_s <= command.now_s:
            continue  # an administrator has come in between
        if command.state is not None:
            node = node.with_(resume_s=0)
        if cluster.settings.power and command.changes.keys() & {"address", "hostname"}:
            node = power.about_to_move(node)
        if command.changes:
            node = node.with_(**as_fields(command.changes) | {field: each[place] for field, each in own.items()})
        if command.reason is not None:
            node = node.with_(reason=command.reason or None, reason_s=command.now_s, reason_uid=command.user_id)
        cluster = put_node(cluster, node)
        if command.state is not None:
            changed = _set_state(cluster, node, command)
            if isinstance(changed, Refusal):
                if cluster.machine_version < 2:
                    return rejected(cluster, changed)
                reply = Rejected(changed, _why_not(node, command.state))
                continue
            cluster, more = changed
            effects.extend(more)
    if command.reason and cluster.machine_version >= 2:
        for node in filter(_is_in_service, [cluster.nodes[name] for name in names]):
            cluster = put_node(cluster, node.with_(reason=None, reason_s=0, reason_uid=0xFFFFFFFE))
    if command.changes:
        cluster = with_members(cluster, command.now_s)
    if command.state is not None:
        cluster = note(cluster, TriggerKind.RECONFIG)
    return Outcome(cluster.with_(nodes_changed_s=command.now_s), reply, (*effects, ScheduleSoon()))


def _why_not(node: Node, state: str) -> str | None:
    """What a refusal of this state leaves unsaid."""
    if node.flags & NodeFlag.INVALID_REG and state in _BACK_IN_SERVICE:
        return f"{node.name} has to register with all that is configured"
    return f"{node.name} runs jobs: use State=RESUME" if state == "idle" else None


def _is_in_service(node: Node) -> bool:
    """Whether there is nothing that a reason could explain."""
    is_away = node.state in (NodeState.DOWN, NodeState.FUTURE) or node.sleep or node.reboot is not None
    return not (is_away or node.flags & (_RESUMABLE | NodeFlag.POWER_DOWN))


def _each_its_own(changes: dict[str, object], count: int) -> dict[str, list[str]] | None:
    """What is given as a list, one for each node; None where such a list is not as long as that of the nodes."""
    try:
        lists = {field: expand(str(text)) for field, text in changes.items() if text and field in _ONE_EACH}
    except BadNodeList:
        return None
    own = {field: each for field, each in lists.items() if len(each) > 1}
    return own if all(len(each) == count for each in own.values()) else None


def _set_state(cluster: Cluster, node: Node, command: UpdateNode) -> tuple[Cluster, tuple[Effect, ...]] | Refusal:
    is_invalid = node.flags & NodeFlag.INVALID_REG and cluster.machine_version >= 2
    is_away = node.sleep or node.is_off or node.state is NodeState.FUTURE
    if is_invalid and (command.state == "future" or (is_away and command.state in _BACK_IN_SERVICE)):
        # Nobody asks it to register while it is away. It is judged anew when it comes.
        node = node.with_(flags=node.flags & ~NodeFlag.INVALID_REG, stays_drained=False)
    elif is_invalid and command.state in _BACK_IN_SERVICE:
        if command.state != RESUME_IN_TIME:
            return Refusal.INVALID_NODE_STATE
        node = _resumed(reboots.dropped(node))
        node = node.with_(flags=node.flags | NodeFlag.DRAIN, stays_drained=False)
        return put_reshaped(cluster, node, command.now_s), (PingNodes((node.name,)),)
    match command.state:
        case "drain":
            node = node.with_(stays_drained=True) if is_invalid else node
            node = node.with_(flags=node.flags & ~NodeFlag.POWER_DRAIN | NodeFlag.DRAIN)
            node = node.with_(flags=node.flags & ~NodeFlag.FAIL) if cluster.machine_version >= 2 else node
        case "undrain":
            node = node.with_(flags=node.flags & ~(NodeFlag.DRAIN | NodeFlag.POWER_DRAIN))
            node = node.with_(flags=node.flags & ~NodeFlag.FAIL) if cluster.machine_version >= 2 else node
        case "fail":
            replaced = NodeFlag.DRAIN | NodeFlag.POWER_DRAIN if cluster.machine_version >= 2 else NodeFlag.NONE
            node = node.with_(flags=node.flags & ~replaced | NodeFlag.FAIL)
        case "cancel_reboot":
            cancelled = reboots.cancel(cluster, node)
            if cancelled is None:
                return Refusal.INVALID_NODE_STATE
            node = cancelled
        case "resume" | "idle" | "resume_in_time":
            is_to_reboot = node.reboot is not None and cluster.machine_version >= 2
            if node.state is NodeState.IDLE and not node.flags & _RESUMABLE and not is_to_reboot:
                is_asked_for = command.state == "idle" and cluster.machine_version >= 2
                return (cluster, ()) if is_asked_for else Refusal.INVALID_NODE_STATE
            is_at_work = any(cluster.jobs[job_id].state is JobState.RUNNING for job_id in node.jobs)
            if command.state == "idle" and is_at_work and cluster.machine_version >= 2:
                return Refusal.INVALID_NODE_STATE
            is_to_be_ended = node.sleep is Sleep.ASLEEP and node.flags & NodeFlag.POWER_DOWN and not is_at_work
            node = reboots.dropped(node)
            node = _resumed(node if command.state == "idle" else power.resumed(node))
            if is_to_be_ended and cluster.machine_version >= 2:  # a job would keep SuspendProgram from its instance
                node = power.ordered(node, "power_down_asap")
            if node.state is NodeState.FUTURE and cluster.machine_version >= 2:
                node = node.with_(state=NodeState.UNKNOWN)
        case "future":
            if node.jobs or node.completing_jobs:
                return Refusal.NODES_BUSY
            node = future.given_back(node)
            return put_node(cluster, _resumed(reboots.dropped(node)).with_(state=NodeState.FUTURE, reason=None)), ()
        case "no_respond":
            node = node.with_(flags=node.flags | NodeFlag.NO_RESPOND)
        case "down":
            return set_down(cluster, reboots.when_set_down(cluster, node), None, command.user_id, command.now_s)
        case str(order) if order in power.ORDERS and cluster.settings.power and node.state is not NodeState.FUTURE:
            cluster = put_node(cluster, power.ordered(node if order == "power_up" else reboots.dropped(node), order))
            return clear(cluster, node.name, node.jobs if order == "power_down_force" else (), command.now_s)
        case _:
            return Refusal.INVALID_NODE_STATE
    stays_down = node.state is NodeState.DOWN and cluster.machine_version >= 2
    takes_reason = command.reason is not None and (command.state == "undrain" or cluster.machine_version < 2)
    if command.state in _BACK_IN_SERVICE and not (takes_reason or stays_down):
        node = node.with_(reason=None, reason_s=0, reason_uid=0xFFFFFFFE)
    is_given_up = node.sleep and command.state in ("drain", "fail") and cluster.machine_version >= 2
    cluster = put_reshaped(cluster, node, command.now_s)
    cluster, lost = clear(cluster, node.name, node.jobs if is_given_up else (), command.now_s)
    return cluster, (*lost, PingNodes((node.name,)))


def _resumed(node: Node) -> Node:
    flags = node.flags & ~(TAKEN_OUT | NodeFlag.POWER_DRAIN)
    if node.state is NodeState.DOWN:
        return node.with_(state=NodeState.IDLE, flags=flags)
    return node.with_(flags=flags)
