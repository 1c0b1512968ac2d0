"""One controller of the simulation: the real tree on a machine that may lose power at any step and come back.

Real are the processes, all but the one that serves HTTP, and the storage. Simulated are the machine (disk, clock,
network) and the listener. Left out are checkpoints: how long one takes is real time.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from actors.environment import ControllerEnvironment
from actors.names import CONSENSUS
from actors.net import agent, blob_exchange, forwarding, node_probes
from actors.net.asking_managers import Asking
from actors.net.serving import Service
from actors.published import Published
from flurm.bridge.requests import By, find
from flurm.config import Config
from flurm.core import machine
from flurm.environment import furnish
from flurm.net import rpc
from flurm.otp import Child, OtpError
from flurm.otp.runtime.sim import SimClock, Simulation
from flurm.raft import messages
from flurm.raft.events import Received
from flurm.simulation.tree.disk import Disk, SimStore
from flurm.simulation.tree.listener import SimListener
from flurm.simulation.tree.network import Exchange, Network, SimPeers
from flurm.simulation.tree.programs import SimKeeper
from flurm.storage.errors import StorageError
from protocol.auth import Identity, Signer
from protocol.auth.munge import MungeKey
from protocol.frame import Frame
from supervisors import flurm_metrics_sup, flurm_sup

METRICS = msgspec.structs.replace(
    flurm_metrics_sup.SPEC,
    children=tuple(each for each in flurm_metrics_sup.SPEC.children if each.id != "flurm_prometheus_exporter"),
)
TREE = msgspec.structs.replace(
    flurm_sup.SPEC,
    children=tuple(
        Child(each.id, METRICS) if each.id == "flurm_metrics_sup" else each
        for each in flurm_sup.SPEC.children
        if each.id not in ("flurm_accounting_sup", "flurm_federation_sup", "flurm_replica_checker")
    ),
)
"""The controller's tree, but for HTTP, the books and siblings, which need sockets and a database.

The replica checker is left out too: here a diverged state must fail the run, and must not be repaired."""
HANDLERS, HANDLERS_MAX = 4, 64


class Watched(Published):
    """Published values, with somebody who looks at each."""

    in_charge = False  # until consensus has begun, nobody shall take this controller for the one

    def __init__(self, tell: Callable[[str, Any], None]) -> None:
        vars(self)["_tell"] = tell
        super().__init__()

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, value)
        vars(self)["_tell"](name, value)


NOTHING = Watched(lambda name, value: None)
"""What a controller publishes that is down."""


class RequestIds:
    """Ids of requests that are the same in every run of a seed."""

    def __init__(self, member: str, boot: int) -> None:
        self._member, self._boot = member, boot
        self._numbers = itertools.count()

    def next(self) -> str:
        """One more."""
        return f"{self._member}/{self._boot}/{next(self._numbers)}"


class Authority:
    """Believes everybody: who a request comes from stands in its frame."""

    signer = None
    launch_signer = Signer(MungeKey(b"simulated" * 4), 0, 0)

    def identify(self, frame: Frame, now_s: float, host: str) -> Identity:
        """Whoever the frame names."""
        assert frame.auth is not None
        return Identity(frame.auth.uid, frame.auth.gid)


class WatchedService(Service):
    """Looks whether a read that must be current knows all that anybody had applied when it came."""

    def __init__(self, watch: Any, *what: Any, **how: Any) -> None:
        super().__init__(*what, **how)
        self._watch = watch

    def _confirm(self, exchange: Any, system: Any) -> Asking[None]:
        known = self._watch.highest
        yield from super()._confirm(exchange, system)
        index = self.published.cluster_index
        if find(exchange.frame.msg_type).by is By.SURE and index < known:
            self._watch.violated(
                f"stale read: {exchange.name} was answered from entry {index}, but entry {known} was "
                "already applied elsewhere"
            )


class PeerAnswer:
    """Stands where a controller that was asked by another answers."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange

    def __call__(self, payload: bytes) -> None:
        self._exchange.reply(payload)

    def fail(self, _detail: str) -> None:
        """The other is not answered."""
        self._exchange.hang_up()


class Controller:
    """A machine and, while it is up, the tree in it."""

    def __init__(self, config: Config, network: Network, directory: Path, world: Any) -> None:
        self.config = config
        self.name = config.member_name
        self.network = network
        self.scheduler = network.scheduler
        self.directory = directory
        self.world = world
        self.disk = Disk(self.scheduler)
        self.clock = SimClock(self.scheduler)
        self.system: Simulation[ControllerEnvironment] | None = None
        self.store: SimStore | None = None
        self.boots = 0
        self.machine_versions = machine.supported()
        """Which versions of the state machine it can do, as of a release of its own."""
        self.damaged: str | None = None
        """Why it cannot be started any more."""
        self.has_started = False
        """Whether its whole tree is there; a process that dies before makes the start fail, as in OTP."""

    @property
    def is_up(self) -> bool:
        """Whether it has power."""
        return self.system is not None

    @property
    def published(self) -> Published:
        """What its processes publish; nothing while it is down."""
        return self.system.env.published if self.system is not None else NOTHING

    def start(self) -> None:
        """Open the state directory and start the tree, unless it is up or cannot be started."""
        if self.is_up or self.damaged:
            return
        try:
            self.store = SimStore(self.directory, self.disk, self.world.recorder)
        except StorageError as error:
            self.damaged = str(error)
            self.world.watch.refused_to_start(self, error)
            return
        self.boots += 1
        system: Simulation[ControllerEnvironment] = Simulation(scheduler=self.scheduler, clock=self.clock)
        system.observers.append(lambda event: self.world.watch.process_event(self, event))
        self.store.owner = system
        self._furnish(system, self.store)
        self.system = system
        self.scheduler.spawn(lambda: self._run(system), owner=system)

    def _furnish(self, system: Simulation[ControllerEnvironment], store: SimStore) -> None:
        authority: Any = Authority()
        control: Any = self
        published = Watched(lambda name, value: self.world.watch.published(self, name, value))
        listener: Any = SimListener(published)
        peers: Any = SimPeers(self.network, self.name, self.world.controller)
        env = furnish(
            system,
            self.config,
            store,
            authority,
            listener,
            control,
            published=published,
            peers=peers,
            request_ids=RequestIds(self.name, self.boots),
            clock=SimpleNamespace(time=self.clock.now_s, monotonic=self.clock.monotonic_s, sleep=self._sleep),
            call_node=self._call_node,
        )
        env.seed = self.world.plan.seed * 1000 + self.boots
        env.machine_versions = lambda: self.machine_versions
        env.agents = lambda _: SimAgents(self)  # type: ignore[assignment,return-value]
        env.keeper = lambda number, tell: SimKeeper(self, number, tell)  # type: ignore[assignment,return-value]
        env.service = WatchedService(self.world.watch, env, handlers=HANDLERS, handlers_max=HANDLERS_MAX)

    def _sleep(self, seconds: float) -> None:
        self.scheduler.wait_for(lambda: False, self.clock.true_s(seconds), [])

    def _run(self, system: Simulation[ControllerEnvironment]) -> None:
        """Start the tree; when it gives up, the service manager of the machine starts all of it anew."""
        try:
            system.start(TREE, "flurm_sup")
            self.has_started = True
            why = system.wait("flurm_sup")
        except OtpError as error:
            why = error
        self.world.watch.gave_up(self, why)
        self.scheduler.alarm(self.scheduler.now_s, self.lose_power)
        self.scheduler.alarm(self.scheduler.now_s + 1.0, self.start)

    def fail(self, reason: str) -> None:
        """Its tree cannot go on, and ends by itself."""

    def lose_power(self, softly: bool = False) -> None:
        """Nothing of what ran goes on. With ``softly`` the process was killed, and the machine still has all writes."""
        if self.system is None:
            return
        system, self.system, self.has_started = self.system, None, False
        system.lose_power()
        if not softly:
            self.disk.lose_power()
        store, self.store = self.store, None
        if store is not None:
            store.close()
        listener: Any = system.env.listener
        listener.lose_power()
        self.world.watch.went_down(self)

    def deliver(self, sender: str, data: bytes) -> None:
        """A message of another member's consensus arrives."""
        if self.system is not None:
            self.system.cast(CONSENSUS, Received(messages.decode(data)))

    def serve(self, sender: str, kind: str, payload: bytes, exchange: Exchange) -> bool:
        """Another controller asks for something; False where nobody is here."""
        if self.system is None:
            return False
        if kind == blob_exchange.CALL:
            answer: Any = PeerAnswer(exchange)
            exchange_here: Any = self.system.env.blob_exchange
            self.system.beside(lambda: exchange_here.give_now(payload, answer))
            return True
        if kind == node_probes.CALL:
            node_probes.serve(self.system, payload, exchange.reply)
            return True
        if kind == forwarding.STILL_THERE:
            exchange.reply(forwarding.still_there(self.system.env.published))
            return True
        if kind != forwarding.CALL or not self.has_started:
            return False
        listener: Any = self.system.env.listener
        listener.pass_on(forwarding.decode(payload), exchange)
        return True

    def request(self, data: bytes, exchange: Exchange) -> bool:
        """A client or a node sends a frame; False where nobody is here, or not yet."""
        if self.system is None or not self.has_started:
            return False
        listener: Any = self.system.env.listener
        listener.arrive(data, exchange)
        return True

    def _call_node(
        self, address: tuple[str, int], msg_type: int, record: Any, *, timeout_s: float, **_: Any
    ) -> rpc.Answer:
        node = self.world.nodes[address[0]]
        exchange = Exchange(self.network, self.name, node.name)
        if exchange.ask(lambda own: node.take(msg_type, record, own), timeout_s):
            return exchange.answer
        raise rpc.Unreachable(f"{node.name}: no answer")


class SimAgents:
    """Agents with a task each in the place of a thread."""

    def __init__(self, controller: Controller) -> None:
        self._controller = controller

    def start(self, task: agent.Task, attempt: int, cluster: Any, tell: Callable[[agent.Sent], None]) -> None:
        """Have a task carried out."""
        system = self._controller.system
        if system is not None:
            system.beside(lambda: agent.carry_out(task, attempt, cluster, system.env, tell))

    def close(self) -> None:
        """Nothing to let go of."""
