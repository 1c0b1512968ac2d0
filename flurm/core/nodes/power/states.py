"""What becomes of one node. The flags that clients see and `Node.sleep`, which placement goes by, change together."""

from flurm.core.records.enums import NodeFlag, NodeState, Sleep
from flurm.core.records.nodes import TAKEN_OUT, Node
from flurm.core.records.power import PowerSaving

ORDERS = ("power_up", "power_down", "power_down_asap", "power_down_force")
_STAGES = NodeFlag.POWERING_UP | NodeFlag.POWERING_DOWN | NodeFlag.POWERED_DOWN
_SILENT = NodeFlag.NO_RESPOND


def powering_up(node: Node, run: int, now_s: int) -> Node:
    """ResumeProgram is run for it."""
    flags = node.flags & ~(_STAGES | NodeFlag.POWER_UP) | NodeFlag.POWERING_UP | _SILENT
    return node.with_(flags=flags, sleep=Sleep.WAKING, power_s=now_s, power_run=run)


def powering_down(node: Node, power: PowerSaving, run: int, now_s: int) -> Node:
    """SuspendProgram is run for it."""
    node = not_going_down(node)
    flags = node.flags & ~(_STAGES | _SILENT) | NodeFlag.POWERING_DOWN
    node = node.with_(flags=flags, sleep=Sleep.AWAKE, power_s=now_s, power_run=run)
    if power.mends_nodes:
        faults = TAKEN_OUT | NodeFlag.INVALID_REG
        return node.with_(state=NodeState.IDLE, flags=flags & ~faults)  # its reason stays until it is back
    return node


def powered_down(node: Node) -> Node:
    """It is not there, nor anything that ran on it; the next one may be elsewhere."""
    if node.has_told_address:
        node = node.with_(address=node.name, hostname=node.name, has_told_address=False)
    return node.with_(
        state=NodeState.IDLE if node.state is NodeState.UNKNOWN else node.state,
        flags=node.flags & ~(_STAGES | _SILENT) | NodeFlag.POWERED_DOWN,
        sleep=Sleep.ASLEEP,
        lost=(),
    )


def without_instance(node: Node) -> Node:
    """It is powered down, and the next machine that it is may be another kind; the caller sees to `shape_version`."""
    return powered_down(node).with_(instance_id=None, instance_type=None, active_features=None)


def ended(node: Node) -> Node:
    """SuspendProgram has had its time, and needs to know the instance no longer."""
    if node.usual_place is not None:
        node = node.with_(address=node.usual_place[0], hostname=node.usual_place[1], usual_place=None)
    return without_instance(node)


def about_to_move(node: Node) -> Node:
    """The node before it is told an address or a host name, which for a CLOUD node are those of one instance."""
    if not node.flags & NodeFlag.CLOUD or node.usual_place is not None:
        return node
    return node.with_(usual_place=(node.name, node.name) if node.has_told_address else (node.address, node.hostname))


def awake(node: Node, now_s: int) -> Node:
    """Its daemon has registered, whether or not anybody has sent for it."""
    if not node.sleep:
        return node
    if not node.is_out and node.reboot is None:
        node = node.without_reason()
    return node.with_(flags=node.flags & ~(_STAGES | NodeFlag.POWER_UP), sleep=Sleep.AWAKE, last_busy_s=now_s)


def ordered(node: Node, order: str) -> Node:
    """The node under one of the `ORDERS` of an administrator; taking jobs away by force is the caller's."""
    if order == "power_up":
        node = not_going_down(node)
        return node.with_(flags=node.flags | NodeFlag.POWER_UP) if node.is_off else node
    node = node.with_(flags=node.flags & ~NodeFlag.POWER_UP)
    if node.flags & NodeFlag.POWERING_DOWN:
        return node
    if node.sleep and (order == "power_down_force" or node.state is NodeState.DOWN):  # nobody waits for it to boot
        node = powered_down(node)
    drains = order != "power_down" and not node.flags & NodeFlag.DRAIN
    more = NodeFlag.DRAIN | NodeFlag.POWER_DRAIN if drains else NodeFlag.NONE
    return node.with_(flags=node.flags | NodeFlag.POWER_DOWN | more)


def not_going_down(node: Node) -> Node:
    """The node without the order to power down, nor the drain that was for its sake."""
    drain = NodeFlag.DRAIN if node.flags & NodeFlag.POWER_DRAIN else NodeFlag.NONE
    return node.with_(flags=node.flags & ~(NodeFlag.POWER_DOWN | NodeFlag.POWER_DRAIN | drain))


def resumed(node: Node) -> Node:
    """An administrator says that it may have jobs: it need not wait for SuspendTimeout."""
    return ended(node) if node.flags & NodeFlag.POWERING_DOWN else node


def left_to_itself(node: Node) -> Node:
    """Power saving is no more: a node that is not there gets no job until its daemon registers."""
    node = not_going_down(node.with_(flags=node.flags & ~NodeFlag.POWER_UP))
    return powered_down(node).with_(sleep=Sleep.AWAKE) if node.flags & _STAGES else node
