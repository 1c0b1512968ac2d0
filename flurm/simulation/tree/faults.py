"""What each kind of fault does to a simulated cluster, and how it ends."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

import msgspec

from actors.names import CONSENSUS
from flurm.otp import OtpError
from flurm.otp.runtime.sim import Scheduler
from flurm.raft.events import Campaign, TransferLeadership
from flurm.simulation.tree.clients import Client
from flurm.simulation.tree.controller import Controller
from flurm.simulation.tree.invariants import Watch
from flurm.simulation.tree.network import Network
from flurm.simulation.tree.nodes import SimNode
from flurm.simulation.tree.plan import Fault, Plan

__all__ = ["ACTIONS", "Scene"]

SLOW_BEFORE_S = 3.0
"""How long disks are slow at most before a blackout."""


class Scene(Protocol):
    """What faults strike, of a `World`. `disk_faults` and `flipped` tell its watch which failures were asked for."""

    plan: Plan
    scheduler: Scheduler
    network: Network
    controllers: dict[str, Controller]
    nodes: dict[str, SimNode]
    clients: list[Client]
    watch: Watch
    disk_faults: bool
    flipped: set[str]


def _power(world: Scene, fault: Fault) -> None:
    controller = world.controllers[fault.target]
    controller.lose_power()
    _later(world, fault, controller.start)


def _kill(world: Scene, fault: Fault) -> None:
    controller = world.controllers[fault.target]
    controller.lose_power(softly=True)
    world.scheduler.alarm(world.scheduler.now_s + 0.5, controller.start)


def _blackout(world: Scene, fault: Fault) -> None:
    """What all machines hang on gives way: disks get slow, then all lose power at one moment.

    In half of these only the leader's disk keeps its pace, so that it is ahead of the others, and its machine is
    the last to come back.
    """
    leader = _in_charge(world, fault.target) if fault.amount < 0.5 else ""
    for name, controller in world.controllers.items():
        controller.disk.slow_s = 0.0 if name == leader else 0.2 + fault.amount

    def go_dark() -> None:
        names = list(world.controllers)
        world.scheduler.random.shuffle(names)
        names.sort(key=leader.__eq__)
        back_s = world.scheduler.now_s
        for name in names:
            world.controllers[name].disk.slow_s = 0.0
            world.controllers[name].lose_power()
            back_s += world.scheduler.random.uniform(0.1, 1.0 if name != leader else 10.0)
            world.scheduler.alarm(back_s, world.controllers[name].start)

    _later(world, msgspec.structs.replace(fault, for_s=min(fault.for_s, SLOW_BEFORE_S)), go_dark)


def _laggard(world: Scene, fault: Fault) -> None:
    """A follower does not hear the leader for a while, hears everybody again, and the leader loses power."""
    leader = _in_charge(world, fault.target)
    link = (leader, fault.other if fault.other != leader else fault.target)

    def lose_leader() -> None:
        world.network.cut.discard(link)
        world.controllers[leader].lose_power()
        world.scheduler.alarm(world.scheduler.now_s + 1.0 + 20.0 * fault.amount, world.controllers[leader].start)

    world.network.cut.add(link)
    _later(world, fault, lose_leader)


def _process(world: Scene, fault: Fault) -> None:
    controller = world.controllers[fault.target]
    if controller.system is not None and controller.has_started:
        world.watch.killed_s[controller.name] = world.scheduler.now_s
        controller.system.kill(fault.other)


def _isolate(world: Scene, fault: Fault) -> None:
    _sever(world, fault, [(fault.target, name) for name in _everybody(world) if name != fault.target], both=True)


def _cut(world: Scene, fault: Fault) -> None:
    _sever(world, fault, [(fault.target, fault.other)], both=fault.amount < 0.3)


def _split(world: Scene, fault: Fault) -> None:
    """The controllers fall into two halves; nodes and clients reach both."""
    names = list(world.controllers)
    half = {name for position, name in enumerate(names) if (position + int(fault.amount * 10)) % 2}
    _sever(world, fault, [(a, b) for a in half for b in names if b not in half], both=True)


def _node_cut(world: Scene, fault: Fault) -> None:
    _sever(world, fault, [(fault.target, name) for name in world.controllers], both=True)


def _lossy(world: Scene, fault: Fault) -> None:
    world.network.loss, world.network.doubling = 0.3 * fault.amount, 0.2 * fault.amount

    def stop() -> None:
        world.network.loss = world.network.doubling = 0.0

    _later(world, fault, stop)


def _late(world: Scene, fault: Fault) -> None:
    world.network.lateness, world.network.late_s = fault.amount, 1.0

    def stop() -> None:
        world.network.lateness = 0.0

    _later(world, fault, stop)


def _slow_disk(world: Scene, fault: Fault) -> None:
    disk = world.controllers[fault.target].disk
    disk.slow_s = fault.amount * 0.5

    def stop() -> None:
        disk.slow_s = 0.0

    _later(world, fault, stop)


def _full_disk(world: Scene, fault: Fault) -> None:
    world.disk_faults = True
    disk = world.controllers[fault.target].disk
    disk.full = True

    def stop() -> None:
        disk.full = False

    _later(world, fault, stop)


def _failing_sync(world: Scene, fault: Fault) -> None:
    world.disk_faults = True
    world.controllers[fault.target].disk.failing_syncs += 1


def _clock_jump(world: Scene, fault: Fault) -> None:
    world.controllers[fault.target].clock.ahead_s += (fault.amount - 0.5) * 20


def _transfer(world: Scene, fault: Fault) -> None:
    for controller in world.controllers.values():
        system = controller.system
        if system is not None and controller.published.in_charge and controller.name != fault.target:
            system.beside(partial(_ask, system, TransferLeadership(fault.target)))


def _campaign(world: Scene, fault: Fault) -> None:
    _stand(world, fault.target)


def _rivals(world: Scene, fault: Fault) -> None:
    """Two that do not lead want to at the same moment."""
    leader = _in_charge(world, fault.target)
    for name in [name for name in world.controllers if name != leader][:2]:
        _stand(world, name)


def _node_power(world: Scene, fault: Fault) -> None:
    node = world.nodes[fault.target]
    node.lose_power()
    _later(world, fault, node.start)


def _node_daemon(world: Scene, fault: Fault) -> None:
    node = world.nodes[fault.target]
    node.stop_daemon()
    _later(world, fault, node.start)


def _flip(world: Scene, fault: Fault) -> None:
    """A bit of a snapshot turns over while its machine is down; the one before it has to do."""
    controller = world.controllers[fault.target]
    if world.flipped - {fault.target}:
        return  # of several members one may be damaged
    controller.lose_power()
    world.flipped.add(fault.target)
    files = sorted((controller.directory / "snapshots").glob("*.snap"))
    if files:
        data = bytearray(files[-1].read_bytes())
        data[int(fault.amount * (len(data) - 1))] ^= 1 << (fault.steps % 8)
        files[-1].write_bytes(data)
    _later(world, fault, controller.start)


ACTIONS: dict[str, Callable[[Scene, Fault], None]] = {
    "power": _power,
    "kill": _kill,
    "blackout": _blackout,
    "laggard": _laggard,
    "process": _process,
    "isolate": _isolate,
    "cut": _cut,
    "split": _split,
    "node_cut": _node_cut,
    "lossy": _lossy,
    "late": _late,
    "slow_disk": _slow_disk,
    "full_disk": _full_disk,
    "failing_sync": _failing_sync,
    "clock_jump": _clock_jump,
    "transfer": _transfer,
    "campaign": _campaign,
    "rivals": _rivals,
    "node_power": _node_power,
    "node_daemon": _node_daemon,
    "flip": _flip,
}
"""What begins a fault, for each of `plan.KINDS`."""


def _later(world: Scene, fault: Fault, action: Callable[[], None]) -> None:
    """Have something done when a fault is over, and before the time to recover begins."""
    due_s = min(fault.at_s + fault.for_s, world.plan.seconds - 5)
    world.scheduler.alarm(max(due_s, world.scheduler.now_s), action)


def _in_charge(world: Scene, otherwise: str) -> str:
    """The controller that is in charge at the moment."""
    return next((name for name, each in world.controllers.items() if each.published.in_charge), otherwise)


def _sever(world: Scene, fault: Fault, pairs: list[tuple[str, str]], both: bool) -> None:
    cut = set(pairs) | ({(b, a) for a, b in pairs} if both else set())
    world.network.cut |= cut
    _later(world, fault, lambda: world.network.cut.difference_update(cut))


def _everybody(world: Scene) -> list[str]:
    return [*world.controllers, *world.nodes, *(client.name for client in world.clients)]


def _stand(world: Scene, name: str) -> None:
    system = world.controllers[name].system
    if system is not None:
        system.cast(CONSENSUS, Campaign())


def _ask(system: Any, request: Any) -> None:
    with contextlib.suppress(OtpError):
        system.call(CONSENSUS, request, 10.0)
