"""A simulated controller: the real supervision tree on a host that can lose power at any step.

The actors (except the HTTP server) and the storage code are real. The disk, clock, network and listener are simulated.
Checkpoints are omitted because their duration depends on real time.
"""

import itertools
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from flurm.bridge.requests import ServedBy, lookup_rpc
from flurm.config import Config
from flurm.controller.agent import node_probes, node_rpcs
from flurm.controller.build_environment import attach_environment
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.ha import blob_sync
from flurm.controller.names import CONSENSUS
from flurm.controller.peers import PeerRemoteError
from flurm.controller.published import Published
from flurm.controller.rpc import forwarding
from flurm.controller.rpc.dispatch import RpcService
from flurm.controller.rpc.manager_calls import ManagerCoroutine
from flurm.core import versions
from flurm.net import rpc
from flurm.otp import Child, OtpError
from flurm.otp.runtime.sim import SimClock, Simulation
from flurm.raft import messages
from flurm.raft.events import Received
from flurm.simulation.tree.disk import SimDisk, SimRLock, SimStore
from flurm.simulation.tree.listener import SimListener
from flurm.simulation.tree.network import SimExchange, SimNetwork, SimPeers
from flurm.simulation.tree.scripts import SimScriptdClient
from flurm.storage.errors import CorruptFileError, StorageError
from protocol.auth import Identity, Signer
from protocol.auth.munge import MungeKey
from protocol.frame import Frame
from supervisors import flurm_metrics_sup, flurm_sup

METRICS_SPEC = msgspec.structs.replace(
    flurm_metrics_sup.SPEC,
    children=tuple(child for child in flurm_metrics_sup.SPEC.children if child.id != "flurm_prometheus_exporter"),
)
SITE_CHILDREN = ("flurm_accounting_sup", "flurm_read_sup")
"""The subtrees that only the simulated site has."""
_NOT_SIMULATED = ("flurm_federation_sup", "flurm_gateway_sup", "flurm_replica_checker", "flurm_storage_checker")
TREE_SPEC = msgspec.structs.replace(
    flurm_sup.SPEC,
    children=tuple(
        Child(child.id, METRICS_SPEC) if child.id == "flurm_metrics_sup" else child
        for child in flurm_sup.SPEC.children
        if child.id not in (*SITE_CHILDREN, *_NOT_SIMULATED)
    ),
)
"""The controller's supervision tree without HTTP, accounting and federation, which need sockets or a database.

The replica checker is omitted too, because a diverged state must fail the run instead of being repaired.
"""
HANDLERS, MAX_HANDLERS = 4, 64


class ObservedPublished(Published):
    """The state that a controller's actors share, with a callback that observes every assignment."""

    is_active_leader = False  # Not the leader until consensus has started.

    def __init__(self, on_publish: Callable[[str, Any], None]) -> None:
        """Create a controller's shared state, calling `on_publish(name, value)` after every assignment."""
        vars(self)["_on_publish"] = on_publish
        super().__init__()

    def __setattr__(self, name: str, value: Any) -> None:
        """Set an attribute of the controller's shared state, then report it to the observing callback."""
        super().__setattr__(name, value)
        vars(self)["_on_publish"](name, value)


EMPTY_PUBLISHED = ObservedPublished(lambda name, value: None)
"""The published values of a controller that is down."""


class SimRequestIdGenerator:
    """A generator of request IDs that are identical in every run of a seed."""

    def __init__(self, member: str, boot: int) -> None:
        """Number the requests of the controller `member` from 0. `boot` counts how often it has started."""
        self._member, self._boot = member, boot
        self._counter = itertools.count()

    def next(self) -> str:
        """Return a new request ID."""
        return f"{self._member}/{self._boot}/{next(self._counter)}"


class SimAuthenticator:
    """An authenticator that accepts the identity in a frame without verifying it."""

    signer = provider = None
    launch_signer = Signer(MungeKey(b"simulated" * 4), 0, 0)

    def identify(self, frame: Frame, now_s: float, host: str) -> Identity:
        """Return the UID and GID stated in the frame."""
        assert frame.auth is not None
        return Identity(frame.auth.uid, frame.auth.gid)

    def signer_for(self, reader_uid: int) -> None:
        """Return no signer, because simulated nodes verify nothing."""

    def check_user_name(self, identity: Identity) -> Identity:
        """Accept the identity. All simulated hosts have the same users."""
        return identity


class ReadCheckingService(RpcService):
    """An RPC service that reports stale reads.

    A linearizable read must reflect every entry that any controller had applied when the request arrived.
    """

    def __init__(self, checker: Any, *args: Any, **kwargs: Any) -> None:
        """Create a controller RPC service that reports stale reads to the simulation's invariant `checker`.

        The other arguments go to `RpcService`.
        """
        super().__init__(*args, **kwargs)
        self._checker = checker

    def _read_barrier(self, rpc_request: Any, system: Any) -> ManagerCoroutine[None]:
        """Wait for the read barrier, then report a violation if a linearizable read would be stale."""
        min_index = self._checker.highest_index
        yield from super()._read_barrier(rpc_request, system)
        index = self.published.cluster_index
        if lookup_rpc(rpc_request.frame.msg_type).served_by is ServedBy.CONFIRMED_LEADER and index < min_index:
            self._checker.record_violation(
                f"stale read: {rpc_request.name} was answered from entry {index}, but entry {min_index} was "
                "already applied elsewhere"
            )


class SimPeerResponder:
    """The reply callback for a simulated call from another controller."""

    def __init__(self, exchange: SimExchange) -> None:
        """Prepare to answer another controller's call on the simulated connection `exchange`."""
        self._exchange = exchange

    def __call__(self, payload: bytes) -> None:
        """Send `payload` as the reply to the calling controller."""
        self._exchange.reply(payload)

    def fail(self, detail: str) -> None:
        """Tell the calling controller why its call failed."""
        self._exchange.reply(PeerRemoteError(detail, sent=True))


class SimController:
    """A simulated controller host, which runs the supervision tree while it is up."""

    tree_spec = TREE_SPEC
    peers_class = SimPeers

    def __init__(self, config: Config, network: SimNetwork, directory: Path, world: Any) -> None:
        """Create a powered-off controller host with its own simulated disk and clock.

        `directory` is its state directory, and `world` is the simulated cluster that it belongs to.
        """
        self.config = config
        self.name = config.member_name
        self.network = network
        self.scheduler = network.scheduler
        self.directory = directory
        self.world = world
        self.disk = SimDisk(self.scheduler)
        self.clock = SimClock(self.scheduler)
        self.system: Simulation[ControllerEnvironment] | None = None
        self.store: SimStore | None = None
        self.boot_count = 0
        self.machine_versions = versions.supported_range()
        """The state machine versions that it supports. Override this to simulate another release."""
        self.start_error: str | None = None
        """The reason why it can no longer start, or None."""
        self.has_started = False
        """Whether the whole tree has started. As in OTP, a process that dies earlier fails the startup."""

    @property
    def is_up(self) -> bool:
        """Whether the host is powered on."""
        return self.system is not None

    @property
    def published(self) -> Published:
        """The state that the controller's actors share, such as leadership; empty while it is down."""
        return self.system.env.published if self.system is not None else EMPTY_PUBLISHED

    def start(self) -> None:
        """Power on the controller: open its storage and start its actors' supervision tree.

        Does nothing if it is already up or has failed to open its storage before.
        """
        if self.is_up or self.start_error:
            return
        is_disk_failing = self.disk.full or self.disk.failing_syncs
        try:
            self.store = self._open_store()
        except StorageError as error:
            if is_disk_failing and not isinstance(error, CorruptFileError):
                self.scheduler.call_at(self.scheduler.now_s + 1.0, self.start)  # As a service manager would.
                return
            self.start_error = str(error)
            self.world.checker.on_start_failure(self, error)
            return
        self.boot_count += 1
        system: Simulation[ControllerEnvironment] = Simulation(scheduler=self.scheduler, clock=self.clock)
        system.observers.append(lambda event: self.world.checker.on_process_event(self, event))
        self.store.owner = system
        self._build_environment(system, self.store)
        self.system = system
        self.scheduler.spawn(lambda: self._run_tree(system), owner=system)

    def _open_store(self) -> SimStore:
        """Open the state directory without self-repair, which would hide a bug that corrupts the log."""
        return SimStore(self.directory, self.disk, self.world.recorder)

    def _build_environment(self, system: Simulation[ControllerEnvironment], store: SimStore) -> None:
        """Build the actors' shared dependencies, with simulated versions of those that do I/O."""
        authenticator: Any = SimAuthenticator()
        control: Any = self
        published = ObservedPublished(lambda name, value: self.world.checker.on_publish(self, name, value))
        listener: Any = SimListener(published)
        peers: Any = self.peers_class(self.network, self.name, self.world.get_controller)
        env = attach_environment(
            system,
            self.config,
            store,
            authenticator,
            listener,
            control,
            published=published,
            peers=peers,
            request_ids=SimRequestIdGenerator(self.name, self.boot_count),
            clock=SimpleNamespace(time=self.clock.now_s, monotonic=self.clock.monotonic_s, sleep=self._sleep),
            call_node=self._call_node,
        )
        env.seed = self.world.plan.seed * 1000 + self.boot_count
        env.machine_versions = lambda: self.machine_versions
        env.agents = lambda *_: SimAgentPool(self)  # type: ignore[assignment]
        env.script_runner_factory = lambda number, notify: SimScriptdClient(self, number, notify)  # type: ignore[assignment,return-value]
        env.scrubber._round_lock = SimRLock(self.scheduler)  # type: ignore[assignment]
        env.service = ReadCheckingService(self.world.checker, env, handlers=HANDLERS, handlers_max=MAX_HANDLERS)

    def _sleep(self, seconds: float) -> None:
        """Suspend the current simulation task for `seconds` as measured by this controller's clock."""
        self.scheduler.wait_for(lambda: False, self.clock.true_s(seconds), [])

    def _run_tree(self, system: Simulation[ControllerEnvironment]) -> None:
        """Run the supervision tree. If it exits, restart the controller as a service manager would."""
        try:
            system.start(self.tree_spec, "flurm_sup")
            self.has_started = True
            reason = system.wait("flurm_sup")
        except OtpError as error:
            reason = error
        self.world.checker.on_tree_exit(self, reason)
        self.scheduler.call_at(self.scheduler.now_s, self.lose_power)
        self.scheduler.call_at(self.scheduler.now_s + 1.0, self.start)

    def fail(self, reason: str) -> None:
        """Ignore the controller's fatal error report, because its supervision tree exits by itself."""

    def lose_power(self, keep_unsynced: bool = False) -> None:
        """Stop the controller abruptly, as in a power failure.

        With `keep_unsynced`, simulate a killed process instead, which loses no writes.
        """
        if self.system is None:
            return
        system, self.system, self.has_started = self.system, None, False
        system.lose_power()
        if not keep_unsynced:
            self.disk.lose_power()
        store, self.store = self.store, None
        if store is not None:
            store.close()
        listener: Any = system.env.listener
        listener.lose_power()
        self.world.checker.on_controller_down(self)

    def deliver_raft_message(self, sender: str, data: bytes) -> None:
        """Pass a peer's Raft message to the consensus actor, or drop it if the controller is down."""
        if self.system is not None:
            self.system.cast(CONSENSUS, Received(messages.decode(data)))

    def handle_peer_call(self, sender: str, kind: str, payload: bytes, exchange: SimExchange) -> bool:
        """Handle a call from another controller. Return False if it cannot be accepted."""
        if self.system is None:
            return False
        if kind == blob_sync.BLOBS_CALL:
            responder: Any = SimPeerResponder(exchange)
            blob_service: Any = self.system.env.blob_exchange
            self.system.beside(lambda: blob_service.serve_request(payload, responder))
            return True
        if kind == node_probes.PROBE_CALL:
            node_probes.serve_probe(self.system, payload, exchange.reply)
            return True
        if kind == forwarding.LIVENESS_CALL:
            exchange.reply(forwarding.liveness_response(self.system.env.published))
            return True
        if kind != forwarding.FORWARD_CALL or not self.has_started:
            return False
        listener: Any = self.system.env.listener
        listener.accept_forwarded(forwarding.decode_request(payload), exchange)
        return True

    def accept_request(self, data: bytes, exchange: SimExchange) -> bool:
        """Queue a frame from a client or node. Return False if the controller is down or refuses clients."""
        if self.system is None or not self.has_started or not self.system.env.listener.is_open:
            return False
        listener: Any = self.system.env.listener
        listener.accept_request(data, exchange)
        return True

    def _call_node(
        self, address: tuple[str, int], msg_type: int, record: Any, *, timeout_s: float, **_: Any
    ) -> rpc.RpcResponse:
        """Send an RPC to a simulated node and return its response, or raise if there is none."""
        node = self.world.nodes[address[0]]
        exchange = SimExchange(self.network, self.name, node.name)
        if exchange.call(lambda connection: node.handle_request(msg_type, record, connection), timeout_s):
            response: rpc.RpcResponse = exchange.response
            return response
        raise rpc.UnreachableError(f"{node.name}: no answer")


class SimAgentPool:
    """An agent pool that sends node RPCs from simulation tasks instead of sockets."""

    def __init__(self, controller: SimController) -> None:
        """Create the sender of a simulated controller's RPCs to nodes. No threads are started."""
        self._controller = controller

    def start(
        self, task: node_rpcs.AgentTask, attempt: int, cluster: Any, on_done: Callable[[node_rpcs.TaskResult], None]
    ) -> None:
        """Send a node RPC in a background simulation task and pass its result to `on_done`.

        Does nothing if the controller is down.
        """
        system = self._controller.system
        if system is not None:
            system.beside(lambda: node_rpcs.run_task(task, attempt, cluster, system.env, on_done))

    def start_forwarded(
        self, tasks: list[node_rpcs.AgentTask], cluster: Any, on_done: Callable[[node_rpcs.TaskResult], None]
    ) -> None:
        """Send each RPC directly, because simulated nodes do not forward requests."""
        for task in tasks:
            self.start(task, 0, cluster, on_done)

    def close(self) -> None:
        """Do nothing, because the pool holds no resources."""
