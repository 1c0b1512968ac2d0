"""The controller as an application: what must exist before the tree, the tree itself, and the way down.

Before the tree: directories, the lock on them, the shared key, the listening socket, the MUNGE socket. They outlive
every process of the tree, so that a crash inside costs no connection and no file. After the tree: the configuration
becomes a command like any other, and the embedded node is started, a program of its own that goes on when the
controller does not.
"""

from __future__ import annotations

import contextlib
import gc
import os
import resource
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

import structlog

import flurm.bridge.configure as configure
import flurm.bridge.runtime_changes as runtime_changes
from actors import messages as m
from actors.accounting.courier import Courier
from actors.accounting.embedded import Embedded
from actors.checkpoints import Checkpoints
from actors.environment import ControllerSystem
from actors.names import JOB_MANAGER, SCHEDULER
from actors.net import sack_socket
from actors.net.forwarding import RequestIds
from actors.net.joining.door import JoinDoor
from actors.net.members import Members
from actors.net.munge_service import MungeService
from actors.programs.primary import PrimaryPrograms
from actors.snapshots import snapshot_now
from flurm import __version__, client_conf, orders, preparing
from flurm.bridge.orders import Order
from flurm.bridge.users import keep_groups_for
from flurm.config import Config, load
from flurm.config.accounting import keeper_of
from flurm.config.nearby import CONTROL_SOCKET, USERS_SOCKET
from flurm.core import machine
from flurm.core.commands import Configure
from flurm.core.effects import Rejected, Reply
from flurm.embedded_node import EmbeddedNode
from flurm.environment import furnish
from flurm.leaving import leave
from flurm.node import daemon as node_daemon
from flurm.otp import CallTimeout
from flurm.otp.upgrade import Upgrader
from flurm.peering import Peering
from flurm.preparing import StartFailed
from flurm.reconfiguring import Reconfiguring
from flurm.storage.layout import Store
from flurm.threads import take_name
from protocol.auth import Authority, Signer, sack

READY_TIMEOUT_S = 60.0
HTTP_TIMEOUT_S = 60.0
SERVICE_S = 3.0
"""So long it may take to hear who leads, and to get what was committed meanwhile."""
SERVICE_POLL_S = 0.01
GAVE_UP = "the root supervisor exited after too many process crashes"

log = structlog.get_logger(__name__)


class Becomes(Protocol):
    """A user that the process can become."""

    uid: int
    gid: int

    def become(self) -> None:
        """Be that user from now on."""


class Application:
    """One controller. `start`, then `wait`; `stop` from anywhere ends it.

    read_config: how the configuration is read again; the file at `config_path` where not given.
    user: whom the process becomes once it has read the keys and has its sockets; itself where not given.
    """

    at_reconfigure: Callable[[], None] | None = None
    """What is done each time before the configuration is read again."""
    before_clients: Callable[[], None] | None = None
    """What `start` does when clients may be served any moment."""

    def __init__(
        self,
        config: Config,
        config_path: Path | str | None = None,
        *,
        read_config: Callable[[], Config] | None = None,
        user: Becomes | None = None,
    ) -> None:
        self._config = config
        self._read_config = read_config or (lambda: load(self.config_path))
        self._user = user
        self.config_path = Path(config_path) if config_path is not None else None
        self.pid = os.getpid()
        self._stop = threading.Event()
        self._stop_reason = ""
        self.failure: str | None = None
        """Why this controller cannot go on, where something in it has said so."""
        self._node: EmbeddedNode | None = None
        self._reconfiguring: Reconfiguring | None = None
        self._files = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.system: ControllerSystem | None = None
        self.store: Store | None = None
        self.munge: MungeService | None = None
        self.sack: sack_socket.SackSocket | None = None
        self.peering: Peering | None = None
        self.join_door: JoinDoor | None = None

    @property
    def config(self) -> Config:
        """What holds now."""
        return self._config if self.system is None else self.system.env.config

    def start(self) -> None:
        """Bring everything up; where this controller is alone, requests are served then. Raises StartFailed,
        StorageError, ConfigError."""
        preparing.make_directories(self.config)
        try:
            self._start_tree()
        except BaseException as error:
            self.stop()
            if self.failure is not None:
                raise StartFailed(self.failure) from error
            raise

    def _start_tree(self) -> None:
        config = self.config
        if self._user is None:
            self.store = Store(Path(config.state_dir))
        reading = preparing.read(config)
        keep_groups_for(config.group_update_time)
        ids = (self._user.uid, self._user.gid) if self._user is not None else None
        authority, join_key = preparing.keys_of(config, ids)
        if config.embedded_node_name is not None:
            node_daemon.check(config)
        system = preparing.runtime()
        self.listener = preparing.listen(config, system.turns)
        if isinstance(authority.signer, Signer):
            self.munge = MungeService.of(config, authority.signer.key)
        if self.munge is not None:
            self.munge.start()
        self.sack = sack_socket.serve(sack.OF_CONTROLLER, config, authority.signer, lambda: self.config.use_client_ids)
        if self._user is not None:
            self._user.become()
            self.store = Store(Path(config.state_dir))
        self.peering = preparing.peering_of(config, self.listener)
        self.system = self._furnished(system, authority, reading)
        self.system.env.export = preparing.export_of(self.system)
        if config.join_port:
            self.join_door = self.system.env.join_door = preparing.join_door_of(config, self.system, join_key)
        self._reconfiguring = Reconfiguring(self.system, self._read_again, self._configure_live, self._find_plugins)
        if self.peering is not None:
            self.peering.join(self.system)
        self.system.env.published.is_starting = True
        with _uncollected():
            self.system.start("supervisors.flurm_sup:SPEC", "flurm_sup")
            self._let_clients_in()
            self._await_http()
        client_conf.write(config)
        if config.embedded_node_name is not None:
            self._node = EmbeddedNode(lambda: self.config, self.config_path, self._files)

    def _let_clients_in(self) -> None:
        assert self.system is not None
        if self.peering is None:
            self._configure_at_start()
        if self.before_clients is not None:
            self.before_clients()
        if self.peering is None:
            self.listener.open()
        else:
            self.peering.watch()
        self.system.env.published.is_starting = False
        self.system.cast(SCHEDULER, m.Changed())

    def _await_http(self) -> None:
        """Clients are served and jobs run by now: on a machine too slow to load the pages in time, these come later."""
        assert self.system is not None
        try:
            self.system.call("flurm_prometheus_exporter", "status", HTTP_TIMEOUT_S)
        except CallTimeout:
            log.warning("HTTP server is not ready yet; continuing startup", waited_s=HTTP_TIMEOUT_S)

    def _furnished(
        self, system: ControllerSystem, authority: Authority, reading: configure.Reading
    ) -> ControllerSystem:
        """The system with all that its processes need, and without processes."""
        assert self.store is not None
        env = furnish(
            system,
            self.config,
            self.store,
            authority,
            self.listener,
            self,
            peers=self.peering.peers if self.peering is not None else None,
            request_ids=RequestIds(self.config.member_name) if self.peering is not None else None,
        )
        env.reading, env.munge, env.checkpoints = reading, self.munge, Checkpoints(env)
        env.primary_programs = PrimaryPrograms(lambda: env.config, env.failures)
        if (keeper := keeper_of(self.config)) != "nobody":
            env.accounts = Courier(system) if keeper == "daemon" else Embedded(system)
        env.scheduler_plugins = preparing.site_plugins(self.config)
        self._loader = preparing.loader_of(env.scheduler_plugins)
        env.upgrader = Upgrader(system, self._loader, __version__, accept=self._check_machine)
        return system

    def _find_plugins(self, config: Config) -> None:
        """Know the plugins that are installed by now. Raises StartFailed where the configuration names another."""
        assert self.system is not None
        self.system.env.scheduler_plugins = found = preparing.site_plugins(config)
        self._loader.packages = preparing.replaceable(found)

    def _check_machine(self) -> None:
        """Code that is to run must be able to go on with the state machine as it is. Raises machine.Unsupported."""
        assert self.system is not None
        machine.check(self.system.env.published.cluster.machine_version)

    def _configure_at_start(self) -> None:
        """Apply the configuration of a single controller before it serves clients."""
        assert self.system is not None
        published = self.system.env.published
        command = configure.command(self.config, now_s=int(time.time()), keep_changes=True)
        command = runtime_changes.preserve(command, self.config, published.cluster)
        self._configure(command)
        if not runtime_changes.is_applied(command, published.cluster):
            # The newest machine version became active only while the first command was being committed.
            self._configure(command)

    def _configure(self, command: Configure) -> Reply:
        assert self.system is not None
        reply = self.system.call(JOB_MANAGER, m.Request(command), READY_TIMEOUT_S)
        if isinstance(reply, m.Unavailable):
            self._check_is_all_of_the_cluster()
            why = self.system.env.published.written.failure or reply.detail or reply.reason.value
            raise StartFailed(f"the configuration could not be stored: {why}")
        if isinstance(reply, Rejected):
            raise StartFailed(f"the configuration was refused: {reply.text or reply.code.value}")
        return reply

    def _check_is_all_of_the_cluster(self) -> None:
        """One without a certificate can neither be elected by others nor be added. Raises StartFailed."""
        assert self.system is not None
        own, voters = self.config.member_name, self.system.env.published.members.voters
        if self.peering is None and voters and voters != (own,):
            raise StartFailed(
                f"{own} is configured as a single controller, but its state belongs to a cluster of "
                f"{', '.join(sorted(voters))}. Restore its previous name, `controllers` setting and certificate. To "
                "continue with this controller alone, stop all others, then run `flurm backup create FILE` and "
                "`flurm backup restore --force FILE`"
            )

    def _configure_live(self, reading: configure.Reading) -> Reply:
        now_s = int(time.time())
        return self._configure(configure.command_while_running(reading, self.config, now_s=now_s, keep_changes=False))

    def await_service(self) -> str:
        """Wait a moment until clients are served; returns what that waits for, nothing where they are."""
        assert self.system is not None
        published, member = self.system.env.published, self.config.member_name
        deadline_s = time.monotonic() + SERVICE_S
        while not self.listener.is_open and time.monotonic() < deadline_s and published.has_vote(member):
            if self._stop.wait(SERVICE_POLL_S):
                break
        return "" if self.listener.is_open else published.waits_for(member) or "the latest Raft log entries"

    def wait(self) -> str:
        """Wait until somebody stops the controller; returns who or why."""
        take_name("waits for a shutdown request")
        while not self._stop.wait(1.0):
            time.tzset()  # a laptop's zone changes, and Python would keep that of its start
            if self.store is not None and self.store.is_deleted:
                self.fail(
                    f"state directory {self.store.directory} was deleted, so this controller can no longer store "
                    "changes"
                )
            if self.system is not None and self.system.whereis("flurm_sup") is None:
                self._stop_reason = GAVE_UP
                return self._stop_reason
        return self._stop_reason

    @property
    def has_failed(self) -> bool:
        """Whether `wait` has returned though nobody wanted that."""
        return self.failure is not None or self._stop_reason == GAVE_UP

    @property
    def is_ending(self) -> bool:
        """Whether somebody has told it to."""
        return self._stop.is_set()

    def request_stop(self, reason: str) -> None:
        """Have `wait` return; the caller of `wait` then stops the controller."""
        self._stop_reason = reason
        self._stop.set()

    def fail(self, reason: str) -> None:
        """This controller cannot go on: have `wait` return, and the program end with an error."""
        self.failure = reason
        self.request_stop(reason)

    def stop(self) -> None:
        """Leave service, stop the tree in reverse order, then let go of everything. Running jobs go on."""
        self._stop.set()
        if self._node is not None:
            self._node.stop()
        if self.system is not None:
            is_running = self.system.whereis("flurm_sup") is not None
            if self.listener.is_open and is_running:
                leave(self.config, Members(self.system), self.listener)
            self.system.stop()
            if is_running and not (self.has_failed or self.system.env.published.is_starting):
                snapshot_now(self.system.env, is_stopped=True)
            if self.system.env.primary_programs is not None:
                self.system.env.primary_programs.close()
            if self.system.env.accounts is not None:
                self.system.env.accounts.close()
            if self.system.env.export is not None:
                self.system.env.export.close()
            for name in (USERS_SOCKET, CONTROL_SOCKET):
                with contextlib.suppress(OSError):
                    Path(self.config.state_dir, name).unlink()
        if self.join_door is not None:
            self.join_door.close()
        if self.peering is not None:
            self.peering.close()
        if hasattr(self, "listener"):
            self.listener.close()
        if self.munge is not None:
            self.munge.close()
        if self.sack is not None:
            self.sack.close()
        if self.store is not None:
            self.store.close()

    def carry_out(self, order: Order) -> Reply:
        """Do what an administrator asks of the controller itself."""
        assert self.system is not None
        return orders.carry_out(order, self.system)

    def reconfigure(self) -> Reply:
        """Read the configuration again and apply it live; on any fault nothing changes. Raises nothing."""
        assert self._reconfiguring is not None
        return self._reconfiguring.reconfigure()

    def _read_again(self) -> Config:
        if self.at_reconfigure is not None:
            self.at_reconfigure()
        return self._read_config()

    def reopen_node_log(self) -> None:
        """Have the node daemon that came along write to the log file that has the name now."""
        if self._node is not None:
            self._node.reopen_log()

    def follow(self) -> None:
        """Another controller has configured the cluster: read our own files anew. Raises nothing."""
        assert self._reconfiguring is not None
        self._reconfiguring.follow()


@contextlib.contextmanager
def _uncollected() -> Iterator[None]:
    """What is made meanwhile, the whole state among it, is none of the cycle collector's business, now or later.

    It takes a second to look through a hundred thousand jobs, and finds nothing.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
