"""The power state transitions of one node.

The flags that clients see and `Node.sleep`, which node selection uses, always change together.
"""

from flurm.core.records.enums import NodeFlag, NodeState, SleepState
from flurm.core.records.nodes import OUT_OF_SERVICE, Node
from flurm.core.records.power import PowerSaving

POWER_REQUESTS = ("power_up", "power_down", "power_down_asap", "power_down_force")
_POWER_STATE_FLAGS = NodeFlag.POWERING_UP | NodeFlag.POWERING_DOWN | NodeFlag.POWERED_DOWN
_NO_RESPOND = NodeFlag.NO_RESPOND


def mark_powering_up(node: Node, run_id: int, now_s: int) -> Node:
    """Return the node as POWERING_UP, with its ResumeProgram run recorded."""
    flags = node.flags & ~(_POWER_STATE_FLAGS | NodeFlag.POWER_UP) | NodeFlag.POWERING_UP | _NO_RESPOND
    return node.with_(flags=flags, sleep=SleepState.WAKING, power_s=now_s, power_run=run_id)


def mark_powering_down(node: Node, power: PowerSaving, run_id: int, now_s: int) -> Node:
    """Return the node as POWERING_DOWN, with its SuspendProgram run recorded."""
    node = cancel_power_down(node)
    flags = node.flags & ~(_POWER_STATE_FLAGS | _NO_RESPOND) | NodeFlag.POWERING_DOWN
    node = node.with_(flags=flags, sleep=SleepState.AWAKE, power_s=now_s, power_run=run_id)
    if power.idle_on_node_suspend:
        faults = OUT_OF_SERVICE | NodeFlag.INVALID_REG
        return node.with_(state=NodeState.IDLE, flags=flags & ~faults)  # the reason stays until it returns
    return node


def mark_powered_down(node: Node) -> Node:
    """Return the node as POWERED_DOWN, without its lost jobs or a self-reported address."""
    if node.has_reported_address:
        node = node.with_(address=node.name, hostname=node.name, has_reported_address=False)
    return node.with_(
        state=NodeState.IDLE if node.state is NodeState.UNKNOWN else node.state,
        flags=node.flags & ~(_POWER_STATE_FLAGS | _NO_RESPOND) | NodeFlag.POWERED_DOWN,
        sleep=SleepState.ASLEEP,
        lost=(),
    )


def without_instance(node: Node) -> Node:
    """Mark a node powered down and clear its instance id, instance type and active features.

    A static node also returns to its configured topology. The caller must update `Cluster.shape_version`.
    """
    if node.declared is None:
        node = node.with_(topology=node.configured_topology)
    return mark_powered_down(node).with_(instance_id=None, instance_type=None, active_features=None)


def finish_power_down(node: Node) -> Node:
    """Complete a power-down after SuspendTimeout, restoring the configured address and clearing the instance."""
    if node.configured_address is not None:
        node = node.with_(
            address=node.configured_address[0], hostname=node.configured_address[1], configured_address=None
        )
    return without_instance(node)


def save_configured_address(node: Node) -> Node:
    """Save a CLOUD node's address and hostname before they are replaced by those of an instance."""
    if not node.flags & NodeFlag.CLOUD or node.configured_address is not None:
        return node
    return node.with_(
        configured_address=(node.name, node.name) if node.has_reported_address else (node.address, node.hostname)
    )


def mark_powered_up(node: Node, now_s: int) -> Node:
    """Mark a node as up because its daemon registered, whether or not a power-up was requested."""
    if not node.sleep:
        return node
    if not node.is_out_of_service and node.reboot is None:
        node = node.without_reason()
    return node.with_(
        flags=node.flags & ~(_POWER_STATE_FLAGS | NodeFlag.POWER_UP), sleep=SleepState.AWAKE, last_busy_s=now_s
    )


def apply_power_request(node: Node, request: str) -> Node:
    """Set a node's flags for "power_up", "power_down", "power_down_asap" or "power_down_force".

    For a forced power-down, the caller evicts the jobs.
    """
    if request == "power_up":
        node = cancel_power_down(node)
        return node.with_(flags=node.flags | NodeFlag.POWER_UP) if node.is_powered_off else node
    node = node.with_(flags=node.flags & ~NodeFlag.POWER_UP)
    if node.flags & NodeFlag.POWERING_DOWN:
        return node
    if node.sleep and (request == "power_down_force" or node.state is NodeState.DOWN):  # stop waiting for its boot
        node = mark_powered_down(node)
    drains = request != "power_down" and not node.flags & NodeFlag.DRAIN
    drain_flags = NodeFlag.DRAIN | NodeFlag.POWER_DRAIN if drains else NodeFlag.NONE
    return node.with_(flags=node.flags | NodeFlag.POWER_DOWN | drain_flags)


def cancel_power_down(node: Node) -> Node:
    """Clear a node's pending power-down request and the drain that came with it."""
    drain = NodeFlag.DRAIN if node.flags & NodeFlag.POWER_DRAIN else NodeFlag.NONE
    return node.with_(flags=node.flags & ~(NodeFlag.POWER_DOWN | NodeFlag.POWER_DRAIN | drain))


def skip_suspend_timeout(node: Node) -> Node:
    """Complete a power-down immediately, for a node that an administrator resumes."""
    return finish_power_down(node) if node.flags & NodeFlag.POWERING_DOWN else node


def without_power_saving(node: Node) -> Node:
    """Remove a node from power saving. If it is not up, it gets no jobs until its daemon registers."""
    node = cancel_power_down(node.with_(flags=node.flags & ~NodeFlag.POWER_UP))
    return mark_powered_down(node).with_(sleep=SleepState.AWAKE) if node.flags & _POWER_STATE_FLAGS else node
