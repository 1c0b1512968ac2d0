"""Functions that inject each kind of fault into a simulated cluster and schedule its end."""

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Protocol

import msgspec

from flurm.controller.names import CONSENSUS
from flurm.otp import OtpError
from flurm.otp.runtime.sim import Scheduler
from flurm.raft.events import Campaign, TransferLeadership
from flurm.simulation.tree.clients import SimClient
from flurm.simulation.tree.controller import SimController
from flurm.simulation.tree.invariants import InvariantChecker
from flurm.simulation.tree.network import SimNetwork
from flurm.simulation.tree.nodes import SimNode
from flurm.simulation.tree.plan import Fault, Plan

MAX_BLACKOUT_SLOWDOWN_S = 3.0
"""The maximum time for which disks are slow before a blackout."""


class FaultContext(Protocol):
    """The parts of a simulated cluster that injected faults act on.

    The invariant checker uses `has_disk_faults` and `corrupted_controllers` to recognize expected failures.
    """

    plan: Plan
    scheduler: Scheduler
    network: SimNetwork
    nodes: dict[str, SimNode]
    clients: list[SimClient]
    has_disk_faults: bool
    corrupted_controllers: set[str]

    @property
    def controllers(self) -> Mapping[str, SimController]:
        """The controller hosts by name."""

    @property
    def checker(self) -> InvariantChecker:
        """The run's invariant checker."""


def _inject_power_loss(world: FaultContext, fault: Fault) -> None:
    """Power off a controller until the fault ends."""
    controller = world.controllers[fault.target]
    controller.lose_power()
    schedule_fault_end(world, fault, controller.start)


def _inject_daemon_kill(world: FaultContext, fault: Fault) -> None:
    """Kill a controller without losing unsynced writes, and restart it half a second later."""
    controller = world.controllers[fault.target]
    controller.lose_power(keep_unsynced=True)
    world.scheduler.call_at(world.scheduler.now_s + 0.5, controller.start)


def _inject_blackout(world: FaultContext, fault: Fault) -> None:
    """Slow down the controllers' disks, then cut the power to all controllers at once.

    In half of the cases the leader's disk stays fast, so that its log is ahead of the others, and the leader restarts
    last.
    """
    leader = active_leader_name(world, fault.target) if fault.amount < 0.5 else ""
    for name, controller in world.controllers.items():
        controller.disk.slow_s = 0.0 if name == leader else 0.2 + fault.amount

    def cut_power() -> None:
        """Power off all controllers and schedule staggered restarts."""
        names = list(world.controllers)
        world.scheduler.random.shuffle(names)
        names.sort(key=leader.__eq__)
        restart_s = world.scheduler.now_s
        for name in names:
            world.controllers[name].disk.slow_s = 0.0
            world.controllers[name].lose_power()
            restart_s += world.scheduler.random.uniform(0.1, 1.0 if name != leader else 10.0)
            world.scheduler.call_at(restart_s, world.controllers[name].start)

    schedule_fault_end(
        world, msgspec.structs.replace(fault, for_s=min(fault.for_s, MAX_BLACKOUT_SLOWDOWN_S)), cut_power
    )


def _inject_lagging_follower(world: FaultContext, fault: Fault) -> None:
    """Block the leader's messages to one follower, then restore the link and power off the leader."""
    leader = active_leader_name(world, fault.target)
    link = (leader, fault.other if fault.other != leader else fault.target)

    def power_off_leader() -> None:
        """Restore the link, power off the leader and schedule its restart."""
        world.network.cut_links.discard(link)
        world.controllers[leader].lose_power()
        world.scheduler.call_at(world.scheduler.now_s + 1.0 + 20.0 * fault.amount, world.controllers[leader].start)

    world.network.cut_links.add(link)
    schedule_fault_end(world, fault, power_off_leader)


def _inject_actor_kill(world: FaultContext, fault: Fault) -> None:
    """Kill the actor named by `fault.other` on the target controller."""
    controller = world.controllers[fault.target]
    if controller.system is not None and controller.has_started:
        world.checker.last_kill_s[controller.name] = world.scheduler.now_s
        controller.system.kill(fault.other)


def _inject_isolation(world: FaultContext, fault: Fault) -> None:
    """Cut the target off from all other controllers, nodes and clients."""
    cut_links(
        world,
        fault,
        [(fault.target, name) for name in _all_host_names(world) if name != fault.target],
        bidirectional=True,
    )


def _inject_link_cut(world: FaultContext, fault: Fault) -> None:
    """Cut the link between two controllers, in one or both directions."""
    cut_links(world, fault, [(fault.target, fault.other)], bidirectional=fault.amount < 0.3)


def _inject_partition(world: FaultContext, fault: Fault) -> None:
    """Partition the controllers into two halves. Nodes and clients can still reach both."""
    names = list(world.controllers)
    half = {name for position, name in enumerate(names) if (position + int(fault.amount * 10)) % 2}
    cut_links(world, fault, [(a, b) for a in half for b in names if b not in half], bidirectional=True)


def _inject_node_isolation(world: FaultContext, fault: Fault) -> None:
    """Cut the target compute node off from all controllers until the fault ends."""
    cut_links(world, fault, [(fault.target, name) for name in world.controllers], bidirectional=True)


def _inject_message_loss(world: FaultContext, fault: Fault) -> None:
    """Drop and duplicate random messages until the fault ends."""
    world.network.loss_rate, world.network.duplication_rate = 0.3 * fault.amount, 0.2 * fault.amount

    def end_fault() -> None:
        """Stop dropping and duplicating messages on the simulated network."""
        world.network.loss_rate = world.network.duplication_rate = 0.0

    schedule_fault_end(world, fault, end_fault)


def _inject_message_delay(world: FaultContext, fault: Fault) -> None:
    """Delay a fraction `fault.amount` of all messages by up to a second until the fault ends."""
    world.network.delay_rate, world.network.max_extra_delay_s = fault.amount, 1.0

    def end_fault() -> None:
        """Stop adding extra delay to messages on the simulated network."""
        world.network.delay_rate = 0.0

    schedule_fault_end(world, fault, end_fault)


def _inject_slow_disk(world: FaultContext, fault: Fault) -> None:
    """Add `fault.amount` / 2 seconds to each disk sync of the target controller until the fault ends."""
    disk = world.controllers[fault.target].disk
    disk.slow_s = fault.amount * 0.5

    def end_fault() -> None:
        """Remove the extra sync latency from the controller's simulated disk."""
        disk.slow_s = 0.0

    schedule_fault_end(world, fault, end_fault)


def _inject_full_disk(world: FaultContext, fault: Fault) -> None:
    """Make writes to the target controller's disk fail for lack of space until the fault ends."""
    world.has_disk_faults = True
    disk = world.controllers[fault.target].disk
    disk.full = True

    def end_fault() -> None:
        """Let the controller's simulated disk accept writes again."""
        disk.full = False

    schedule_fault_end(world, fault, end_fault)


def _inject_sync_failure(world: FaultContext, fault: Fault) -> None:
    """Make one more upcoming sync on the target controller's disk fail with an I/O error."""
    world.has_disk_faults = True
    world.controllers[fault.target].disk.failing_syncs += 1


def _inject_clock_jump(world: FaultContext, fault: Fault) -> None:
    """Shift the target controller's wall clock by -10 to +10 s as `fault.amount` goes from 0 to 1."""
    world.controllers[fault.target].clock.ahead_s += (fault.amount - 0.5) * 20


def _trigger_leadership_transfer(world: FaultContext, fault: Fault) -> None:
    """Ask the active leader to hand Raft leadership to the target controller, without waiting."""
    for controller in world.controllers.values():
        system = controller.system
        if system is not None and controller.published.is_active_leader and controller.name != fault.target:
            system.beside(partial(_call_consensus, system, TransferLeadership(fault.target)))


def _trigger_election(world: FaultContext, fault: Fault) -> None:
    """Make the fault's target controller campaign for Raft leadership, if it is up."""
    _start_election(world, fault.target)


def _trigger_contested_election(world: FaultContext, fault: Fault) -> None:
    """Make two followers start an election at the same moment."""
    leader = active_leader_name(world, fault.target)
    for name in [name for name in world.controllers if name != leader][:2]:
        _start_election(world, name)


def _inject_node_power_loss(world: FaultContext, fault: Fault) -> None:
    """Power off the target compute node, losing its jobs, and start it again when the fault ends."""
    node = world.nodes[fault.target]
    node.lose_power()
    schedule_fault_end(world, fault, node.start)


def _inject_node_daemon_crash(world: FaultContext, fault: Fault) -> None:
    """Stop the target node's daemon, leaving its jobs running, and restart it when the fault ends."""
    node = world.nodes[fault.target]
    node.stop_daemon()
    schedule_fault_end(world, fault, node.start)


def _inject_snapshot_bit_flip(world: FaultContext, fault: Fault) -> None:
    """Power off a controller and flip a bit in its newest snapshot, so that it needs the previous one."""
    controller = world.controllers[fault.target]
    if world.corrupted_controllers - {fault.target}:
        return  # At most one controller may be corrupted.
    controller.lose_power()
    world.corrupted_controllers.add(fault.target)
    files = sorted((controller.directory / "snapshots").glob("*.snap"))
    if files:
        data = bytearray(files[-1].read_bytes())
        data[int(fault.amount * (len(data) - 1))] ^= 1 << (fault.steps % 8)
        files[-1].write_bytes(data)
    schedule_fault_end(world, fault, controller.start)


FAULT_INJECTORS: dict[str, Callable[[FaultContext, Fault], None]] = {
    "power": _inject_power_loss,
    "kill": _inject_daemon_kill,
    "blackout": _inject_blackout,
    "laggard": _inject_lagging_follower,
    "process": _inject_actor_kill,
    "isolate": _inject_isolation,
    "cut": _inject_link_cut,
    "split": _inject_partition,
    "node_cut": _inject_node_isolation,
    "lossy": _inject_message_loss,
    "late": _inject_message_delay,
    "slow_disk": _inject_slow_disk,
    "full_disk": _inject_full_disk,
    "failing_sync": _inject_sync_failure,
    "clock_jump": _inject_clock_jump,
    "transfer": _trigger_leadership_transfer,
    "campaign": _trigger_election,
    "rivals": _trigger_contested_election,
    "node_power": _inject_node_power_loss,
    "node_daemon": _inject_node_daemon_crash,
    "flip": _inject_snapshot_bit_flip,
}
"""The function that injects each fault kind in `plan.FAULT_WEIGHTS`."""


def schedule_fault_end(world: FaultContext, fault: Fault, action: Callable[[], None]) -> None:
    """Schedule `action` for the end of a fault, but always before the recovery phase."""
    due_s = min(fault.at_s + fault.for_s, world.plan.seconds - 5)
    world.scheduler.call_at(max(due_s, world.scheduler.now_s), action)


def active_leader_name(world: FaultContext, default: str) -> str:
    """Return the name of the active leader, or `default` if there is none."""
    return next(
        (name for name, controller in world.controllers.items() if controller.published.is_active_leader), default
    )


def cut_links(world: FaultContext, fault: Fault, pairs: list[tuple[str, str]], bidirectional: bool) -> None:
    """Block the (sender, receiver) pairs until the fault ends."""
    links = set(pairs) | ({(b, a) for a, b in pairs} if bidirectional else set())
    world.network.cut_links |= links
    schedule_fault_end(world, fault, lambda: world.network.cut_links.difference_update(links))


def _all_host_names(world: FaultContext) -> list[str]:
    """Return the names of all controllers, compute nodes and clients on the simulated network."""
    return [*world.controllers, *world.nodes, *(client.name for client in world.clients)]


def _start_election(world: FaultContext, name: str) -> None:
    """Make the named controller campaign for Raft leadership, if it is up."""
    system = world.controllers[name].system
    if system is not None:
        system.cast(CONSENSUS, Campaign())


def _call_consensus(system: Any, request: Any) -> None:
    """Send a request to a controller's Raft actor and ignore the result, including a failed call."""
    with contextlib.suppress(OtpError):
        system.call(CONSENSUS, request, 10.0)
