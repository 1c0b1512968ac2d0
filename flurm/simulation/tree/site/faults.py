"""Database outages, wiped or damaged disks, membership changes and partitions between a controller and nodes.

FLURM promises to survive the loss of a minority's storage. The first fault of a run that destroys storage or removes a
member therefore chooses a controller, and all later ones hit the same controller.
"""

import contextlib
import random
from collections.abc import Callable, Collection, Mapping
from typing import Any, Protocol

from msgspec.structs import replace

from flurm.simulation.disk import damage_tail
from flurm.simulation.tree.faults import (
    FAULT_INJECTORS,
    FaultContext,
    active_leader_name,
    cut_links,
    schedule_fault_end,
)
from flurm.simulation.tree.plan import NODES, Fault
from flurm.simulation.tree.site.controller import SiteController
from flurm.simulation.tree.site.database import SimDatabases
from flurm.simulation.tree.site.invariants import SiteChecker
from flurm.simulation.tree.site.users import Administrator
from flurm.storage import read_only
from flurm.storage.errors import CorruptLogError

HEAD_START_S = 6.0
"""How long a controller that lacks data is left without the controllers that have it."""


class SiteFaultContext(FaultContext, Protocol):
    """The parts of a simulated site that injected faults act on."""

    databases: SimDatabases
    administrator: Administrator
    victim: str
    is_changing_members: bool

    @property
    def controllers(self) -> Mapping[str, SiteController]:
        """The controller hosts by name."""

    @property
    def checker(self) -> SiteChecker:
        """The run's invariant checker."""


def _inject_database_outage(world: SiteFaultContext, fault: Fault) -> None:
    """Keep the target or all controllers from their accounting database until the fault ends."""
    names = [fault.target] if fault.amount < 0.5 else list(world.controllers)
    schedule_fault_end(world, fault, _begin_outage(world, names))


def _begin_outage(world: SiteFaultContext, names: Collection[str]) -> Callable[[], None]:
    """Keep controllers from their accounting database, and return the function that ends the outage."""
    world.databases.outages.update(names)
    return lambda: world.databases.outages.subtract(names)


def _inject_history_gap(world: SiteFaultContext, fault: Fault) -> None:
    """Power off the target during a database outage. It then leads, and reaches the database before the others."""
    target = world.controllers[fault.target]
    end_outage = _begin_outage(world, [name for name in world.controllers if name != target.name])
    target.lose_power()

    def restart() -> None:
        """Start the target, and schedule its leadership and the end of the outage."""
        target.start()
        world.scheduler.call_at(world.scheduler.now_s + 1.0, lambda: FAULT_INJECTORS["transfer"](world, fault))
        world.scheduler.call_at(world.scheduler.now_s + HEAD_START_S, end_outage)

    schedule_fault_end(world, fault, restart)


def _inject_leader_node_partition(world: SiteFaultContext, fault: Fault) -> None:
    """Cut only the leader off from some or all compute nodes."""
    leader, nodes = active_leader_name(world, fault.target), NODES[: 1 + int(fault.amount * len(NODES))]
    cut_links(world, fault, [(leader, node) for node in nodes], bidirectional=bool(fault.steps % 2))


def _choose_victim(world: SiteFaultContext, fault: Fault) -> SiteController | None:
    """Return the controller whose storage may be lost, or None if the cluster cannot spare one now."""
    name = world.victim or fault.target
    if world.is_changing_members or len(world.checker.have_voted - {name}) < max(len(world.controllers) - 1, 2):
        return None
    world.victim = name
    return world.controllers[name]


def _inject_disk_wipe(world: SiteFaultContext, fault: Fault) -> None:
    """Replace a controller's disk with an empty one, and start it when the fault ends."""
    if victim := _choose_victim(world, fault):
        victim.wipe()
        schedule_fault_end(world, fault, victim.start)


def _inject_wipe_beside_laggard(world: SiteFaultContext, fault: Fault) -> None:
    """Let a follower fall behind, then wipe another controller while the rest are down for a while."""
    _harm_beside_laggard(world, fault, _inject_disk_wipe)


def _inject_log_tail_damage(world: SiteFaultContext, fault: Fault) -> None:
    """Let a follower fall behind, then damage the end of another controller's log while the rest are down."""
    _harm_beside_laggard(world, fault, _damage_log_tail)


def _damage_log_tail(world: SiteFaultContext, fault: Fault) -> None:
    """Power off a controller, and flip a bit in its last log record or cut off its last records."""
    if (victim := _choose_victim(world, fault)) is None:
        return
    victim.lose_power()
    victim.disk.lose_power()
    schedule_fault_end(world, fault, victim.start)
    with contextlib.suppress(CorruptLogError):  # The log may still have earlier damage.
        for path, data, scan in list(read_only.iter_segments(victim.directory))[-1:]:
            if scan.offsets:
                world.corrupted_controllers.add(victim.name)
                path.write_bytes(damage_tail(data, scan, random.Random(f"tail/{fault.at_s}")))
                victim.world.occurrences["damaged log tail"] += 1


def _harm_beside_laggard(
    world: SiteFaultContext, fault: Fault, harm: Callable[[SiteFaultContext, Fault], None]
) -> None:
    """Let a follower fall behind, then call `harm` for another controller and keep the rest down for a while."""
    if (victim := _choose_victim(world, fault)) is None:
        return
    leader = active_leader_name(world, victim.name)
    laggard, *rest = sorted((name for name in world.controllers if name != victim.name), key=leader.__eq__)
    lag = replace(fault, for_s=1 + 3 * fault.amount)
    cut_links(world, lag, [(laggard, name) for name in world.controllers], bidirectional=True)

    def strike() -> None:
        """Leave only the laggard and the harmed controller running."""
        for name in rest:
            world.controllers[name].lose_power()
            world.scheduler.call_at(world.scheduler.now_s + HEAD_START_S, world.controllers[name].start)
        harm(world, lag)

    schedule_fault_end(world, lag, strike)


def _inject_snapshot_bit_flip(world: SiteFaultContext, fault: Fault) -> None:
    """Flip a bit in a snapshot of the controller whose storage may be lost."""
    if victim := _choose_victim(world, fault):
        FAULT_INJECTORS["flip"](world, replace(fault, target=victim.name))


def _change_membership(world: SiteFaultContext, fault: Fault) -> None:
    """Remove a controller and add it again, in half of the cases as a new host with an empty disk."""
    if (victim := _choose_victim(world, fault)) is None:
        return

    def replace_host() -> None:
        """Start an empty controller that waits to be added."""
        victim.wipe(is_new_member=True)
        victim.start()

    def remove_and_add() -> None:
        """Run the administrator's commands."""
        world.administrator.set_membership(victim, is_member=False)
        if fault.amount < 0.5:
            world.scheduler.call_at(world.scheduler.now_s, replace_host)
        world.administrator.pause(fault.for_s / 2)
        world.administrator.set_membership(victim, is_member=True)
        world.is_changing_members = False

    world.is_changing_members = True
    world.scheduler.spawn(remove_and_add, owner="clients")


SITE_FAULT_INJECTORS: dict[str, Callable[[Any, Fault], None]] = {
    **FAULT_INJECTORS,
    "flip": _inject_snapshot_bit_flip,
    "database": _inject_database_outage,
    "history_gap": _inject_history_gap,
    "leader_node_cut": _inject_leader_node_partition,
    "wipe": _inject_disk_wipe,
    "wipe_laggard": _inject_wipe_beside_laggard,
    "log_tail": _inject_log_tail_damage,
    "membership": _change_membership,
}
"""The function that injects each fault kind into a simulated site."""
