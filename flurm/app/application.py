"""The controller application: startup, the supervision tree and shutdown.

The directories and their lock, the shared key, the listening socket and the MUNGE socket are set up before the tree.
They outlive its processes, so an actor crash loses no connection or file. Once the tree runs, the configuration is
committed as an ordinary command and the embedded node daemon starts. That daemon is a separate program and survives a
controller crash.
"""

import contextlib
import gc
import os
import resource
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import structlog

import flurm.bridge.configure as configure
import flurm.bridge.runtime_changes as runtime_changes
from flurm.app import admin_requests, client_conf, notification_text, spare_host, startup
from flurm.app.controller_upgrades import ControllerUpgrades
from flurm.app.embedded_node import EmbeddedNode
from flurm.app.managed_config import ManagedConfig
from flurm.app.peering import Peering
from flurm.app.reconfigure import ConfigReloader
from flurm.app.shutdown import drain_for_restart, leave_service
from flurm.app.startup import StartupError
from flurm.bridge.admin_requests import AdminRequest
from flurm.config import Config, load
from flurm.config.accounting import accounting_backend
from flurm.config.discovery import CONTROL_SOCKET, REST_SOCKET, UI_SOCKET
from flurm.controller import messages as m
from flurm.controller import sack_socket
from flurm.controller.accounting.dbd_agent import DbdAgent
from flurm.controller.accounting.embedded import EmbeddedBackend
from flurm.controller.build_environment import attach_environment
from flurm.controller.checkpoints import CheckpointWriter
from flurm.controller.cluster_users import translate_users
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha.membership import Membership
from flurm.controller.health import create_watchdog
from flurm.controller.join.server import JoinServer
from flurm.controller.metrics_endpoint import MetricsEndpoint
from flurm.controller.names import JOB_MANAGER, SCHEDULER
from flurm.controller.notifications.delivery import Notifier
from flurm.controller.rpc.forwarding import RequestIdGenerator
from flurm.controller.scripts.primary import PrimaryPrograms
from flurm.controller.snapshots import snapshot_now
from flurm.core import versions
from flurm.core.commands import Configure
from flurm.core.effects import Rejected, Reply
from flurm.core.records.cluster import ConfigRevision
from flurm.net import transport
from flurm.net.server.munge_service import MungeService
from flurm.net.server.slurm_port_http import ProbeService
from flurm.net.server.tls_connections import ServerIdentity
from flurm.node import daemon_startup as node_daemon
from flurm.otp import CallTimeout
from flurm.otp.upgrade import Upgrader
from flurm.raft.records import Status
from flurm.slurm.name_service import set_lifetimes
from flurm.storage.layout import Store
from flurm.upgrade.catalog import running_version
from flurm.util import inherited_fds
from flurm.util.threads import adopt_current_thread
from protocol.auth import Authenticator, Signer, sack
from supervisors import stall_rules

READY_TIMEOUT_S = 60.0
JOBS_PER_READY_TIMEOUT = 25_000
"""With more jobs than this, the timeout grows in proportion, because a new configuration is applied to each job."""
HTTP_TIMEOUT_S = 60.0
SERVICE_TIMEOUT_S = 3.0
"""The time allowed for discovering the leader and catching up with its commits."""
SERVICE_POLL_S = 0.01
VERSION_POLL_S = 0.002
SUPERVISOR_EXIT_REASON = "the root supervisor exited after too many process crashes"
DEMOTION_REASON = "the cluster does not need a controller on this host"

log = structlog.get_logger(__name__)


class RunAsUser(Protocol):
    """A user account to which the process can switch."""

    uid: int
    gid: int

    def become(self) -> None:
        """Switch the process to this user."""


class Application:
    """One controller. Call `start` and then `wait`. `stop` shuts it down from any thread.

    Args:
        read_config: Reloads the configuration. The default reads `config_path`.
        user: The user to switch to after reading the keys and opening the sockets, if any.
    """

    before_reconfigure: Callable[[], None] | None = None
    """A hook that runs before each reload of the configuration."""
    before_clients: Callable[[], None] | None = None
    """A hook that `start` runs just before clients can be served."""

    def __init__(
        self,
        config: Config,
        config_path: Path | str | None = None,
        *,
        read_config: Callable[[], Config] | None = None,
        user: RunAsUser | None = None,
    ) -> None:
        """Create a controller without opening or starting anything.

        `read_config` reloads the configuration, by default from `config_path`. `user` is the user to switch to after
        reading the keys and opening the sockets, if any.
        """
        self._config = config
        self._read_config = read_config or (lambda: load(self.config_path))
        self._user = user
        self.config_path = Path(config_path) if config_path is not None else None
        self.pid = os.getpid()
        self._stop = threading.Event()
        self._stop_reason = ""
        self.failure: str | None = None
        """The fatal error that was reported through `fail`, if any."""
        self._node: EmbeddedNode | None = None
        self._upgrades: ControllerUpgrades | None = None
        self._reloader: ConfigReloader | None = None
        self._nofile_limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.system: ControllerSystem | None = None
        self.store: Store | None = None
        self.munge: MungeService | None = None
        self.sack: sack_socket.SackSocket | None = None
        self.peering: Peering | None = None
        self.join_server: JoinServer | None = None

    @property
    def config(self) -> Config:
        """The active configuration."""
        return self._config if self.system is None else self.system.env.config

    def count_jobs(self) -> int:
        """Return the number of job records, or 0 until the state is loaded. Never blocks."""
        cluster = None if self.system is None else self.system.env.published.known_cluster
        return 0 if cluster is None else len(cluster.jobs)

    def start(self) -> None:
        """Start the controller. A single controller is serving requests when this returns.

        Raises StartupError, StorageError or ConfigError.
        """
        if self.config.host_role in ("node", "login"):
            raise StartupError(f"this host has the role {self.config.host_role}; start its daemon with `flurmd`")
        startup.make_directories(self.config)
        try:
            self._start_services()
        except BaseException as error:
            self.stop()
            if self.failure is not None:
                raise StartupError(self.failure) from error
            raise

    def _start_services(self) -> None:
        """Open the storage, keys and sockets, then start the actors and this host's node daemon, if any."""
        config = self.config
        if self._user is None:
            self.store = startup.open_store(config)
        reading = startup.read_config_files(config)
        set_lifetimes(config)
        ids = (self._user.uid, self._user.gid) if self._user is not None else None
        authority, join_key = startup.load_keys(config, ids)
        if config.embedded_node_name is not None:
            node_daemon.check_can_start(config)
        system = startup.create_runtime()
        self.listener = startup.create_listener(config, system.turns)
        self.listener.identity = ServerIdentity.of_host(config)
        transport.set_default(config)
        if isinstance(authority.signer, Signer):
            self.munge = MungeService.from_config(config, authority.signer.key, authority.user_name)
        if self.munge is not None:
            self.munge.start()
        self.sack = sack_socket.start_sack_socket(
            sack.SLURMCTLD_SOCKET, config, authority.signer, lambda: self.config.use_client_ids
        )
        if self._user is not None:
            self._user.become()
            self.store = startup.open_store(config)
        self.peering = startup.create_peering(config, self.listener)
        self.system = self._set_up_environment(system, authority, reading)
        env = self.system.env
        self.listener.http = ProbeService(
            lambda: not env.config.disable_http,
            lambda: env.watchdog is None or env.watchdog.is_live,
            MetricsEndpoint(env).submit,
        )
        self.system.env.export = startup.create_trace_exporter(self.system)
        if config.join_port:
            self.join_server = self.system.env.join_server = startup.create_join_server(config, self.system, join_key)
        self._reloader = ConfigReloader(self.system, self._reload_config, self._configure_live, self._refresh_plugins)
        self._managed = ManagedConfig(self.system, self._reloader, self._stop)
        if self.peering is not None:
            self.peering.start(self.system)
        self.system.env.published.is_starting = True
        with _exempt_from_gc():
            self.system.start("supervisors.flurm_sup:SPEC", "flurm_sup")
            self._start_serving()
            self._await_http()
        client_conf.write(self.config)
        self._managed.start(lambda: self.listener.is_open)
        assert self._upgrades is not None
        if config.embedded_node_name is not None:
            self._node = self._upgrades.node = EmbeddedNode(lambda: self.config, self.config_path, self._nofile_limits)
        self._upgrades.resume()
        if config.is_automatic_host:
            stop = partial(self.request_stop, DEMOTION_REASON)
            spare_host.watch_as_controller(lambda: self.config, self._stop, self._idle_status, stop)

    def _idle_status(self) -> Status | None:
        """Return the Raft status, unless this controller serves clients or leads."""
        status = self.system.env.published.consensus if self.system is not None else None
        return None if status is None or self.listener.is_open or status.leader == status.member else status

    @property
    def is_demoted(self) -> bool:
        """Whether `wait` has returned because this automatic host must continue as a spare."""
        return self._stop_reason == DEMOTION_REASON

    def _start_serving(self) -> None:
        """Enable scheduling and accept clients: now if there are no peers, otherwise once ready."""
        assert self.system is not None
        if self.peering is None:
            self._configure_at_start()
        if self.before_clients is not None:
            self.before_clients()
        if self.peering is None:
            self.listener.open()
        else:
            self.peering.start_monitors()
        self.system.env.published.is_starting = False
        self.system.cast(SCHEDULER, m.StateChanged())

    def _await_http(self) -> None:
        """Wait for the HTTP servers. A timeout only logs a warning, because clients and jobs already work."""
        assert self.system is not None
        try:
            self.system.call("flurm_prometheus_exporter", "status", HTTP_TIMEOUT_S)
        except CallTimeout:
            log.warning("HTTP server is not ready yet; continuing startup", waited_s=HTTP_TIMEOUT_S)

    def _set_up_environment(
        self, system: ControllerSystem, authority: Authenticator, reading: configure.LoadedConfig
    ) -> ControllerSystem:
        """Give `system`, which has no actors yet, the services that its actors share, and return it.

        These include accounting, checkpoints, scheduler plugins and hot upgrades. `reading` holds the loaded
        configuration files.
        """
        assert self.store is not None
        env = attach_environment(
            system,
            self.config,
            self.store,
            authority,
            self.listener,
            self,
            peers=self.peering.peers if self.peering is not None else None,
            request_ids=RequestIdGenerator(self.config.member_name) if self.peering is not None else None,
        )
        translate_users(system)
        env.reading, env.munge, env.checkpoints = reading, self.munge, CheckpointWriter(env)
        env.notifier = Notifier(env, partial(notification_text.compose, env), partial(system.cast, JOB_MANAGER))
        env.primary_programs = PrimaryPrograms(lambda: env.config, env.failures)
        if (backend := accounting_backend(self.config)) != "nobody":
            env.accounts = DbdAgent(system) if backend == "daemon" else EmbeddedBackend(system)
            env.deferred_history.connect(env.accounts)
        env.scheduler_plugins = startup.discover_site_plugins(self.config)
        self._loader = startup.create_code_loader(env.scheduler_plugins)
        env.upgrader = Upgrader(system, self._loader, running_version(), accept=self._check_machine_version)
        env.releases = self._upgrades = ControllerUpgrades(system, self._read_config, self._stop.set)
        env.offered_machine_versions = self._upgrades.machine_versions
        return system

    def _refresh_plugins(self, config: Config) -> None:
        """Rediscover the installed scheduler plugins. Raises StartupError if a configured one is missing."""
        assert self.system is not None
        self.system.env.scheduler_plugins = plugins = startup.discover_site_plugins(config)
        self._loader.packages = startup.reloadable_packages(plugins)

    def _check_machine_version(self) -> None:
        """Raise an exception if newly loaded code does not support the cluster's state machine version."""
        assert self.system is not None
        versions.check_supported(self.system.env.published.cluster.machine_version)

    def _configure_at_start(self) -> None:
        """Apply the configuration of a single controller before it serves clients."""
        assert self.system is not None
        published = self.system.env.published
        self._await_live_version()
        # The cache is behind the replicated state after a crash between the two writes, or after a restore.
        if published.cluster.config_history and self._managed.sync():
            return  # Serve with the stored settings, so that an administrator can roll back.
        command = configure.build_configure_command(self.config, now_s=int(time.time()), keep_changes=True)
        command = runtime_changes.preserve(command, self.config, published.cluster)
        self._commit_configuration(command)
        if not runtime_changes.is_applied(command, published.cluster):
            # The newest machine version became active only while the first command was being committed.
            self._commit_configuration(command)
        if self._managed.has_uncommitted_defaults:
            self._managed.sync()

    def _await_live_version(self) -> None:
        """Wait until a single controller has left the machine version of new or old state. Raises StartupError."""
        assert self.system is not None
        published, deadline_s = self.system.env.published, time.monotonic() + READY_TIMEOUT_S
        while not published.has_live_version:
            self._check_single_member_state()
            if published.written.failure or time.monotonic() > deadline_s:
                raise StartupError(f"the configuration could not be stored: {published.written.failure or 'timed out'}")
            time.sleep(VERSION_POLL_S)

    def _commit_configuration(self, command: Configure) -> Reply:
        """Commit a Configure command and return the reply. Raises StartupError if that fails."""
        assert self.system is not None
        timeout_s = READY_TIMEOUT_S * max(1, len(self.system.env.published.cluster.jobs) / JOBS_PER_READY_TIMEOUT)
        reply: Reply | m.Unavailable = self.system.call(JOB_MANAGER, m.Request(command), timeout_s)
        if isinstance(reply, m.Unavailable):
            self._check_single_member_state()
            reason = self.system.env.published.written.failure or reply.detail or reply.reason.value
            raise StartupError(f"the configuration could not be stored: {reason}")
        if isinstance(reply, Rejected):
            raise StartupError(f"the configuration was refused: {reply.text or reply.code.value}")
        return reply

    def _check_single_member_state(self) -> None:
        """Raise StartupError if a single controller's stored state lists different Raft voters.

        Without a certificate, it could be neither elected by them nor added to their cluster.
        """
        assert self.system is not None
        member, voters = self.config.member_name, self.system.env.published.members.voters
        if self.peering is None and voters and voters != (member,):
            raise StartupError(
                f"{member} is configured as a single controller, but its state belongs to a cluster of "
                f"{', '.join(sorted(voters))}. Restore its previous name, `controllers` setting and certificate. To "
                "continue with this controller alone, stop all others, then run `flurm backup create FILE` and "
                "`flurm backup restore --force FILE`"
            )

    def _configure_live(self, reading: configure.LoadedConfig) -> Reply:
        """Commit reloaded configuration files, discarding changes that were made at run time."""
        now_s = int(time.time())
        return self._commit_configuration(
            configure.build_reconfigure_command(reading, self.config, now_s=now_s, keep_changes=False)
        )

    def await_service(self) -> str:
        """Wait briefly until clients are served. Return the missing precondition, or an empty string."""
        assert self.system is not None
        published, member = self.system.env.published, self.config.member_name
        deadline_s = time.monotonic() + SERVICE_TIMEOUT_S
        while not self.listener.is_open and time.monotonic() < deadline_s and published.has_vote(member):
            if self._stop.wait(SERVICE_POLL_S):
                break
        return "" if self.listener.is_open else published.not_ready_reason(member) or "the latest Raft log entries"

    def wait(self) -> str:
        """Run the watchdog until a stop is requested or the controller fails, and return the reason."""
        adopt_current_thread("waits for a shutdown request")
        assert self.system is not None
        watchdog = self.system.env.watchdog = create_watchdog(self.system, stall_rules.CONTROLLER)
        while not watchdog.wait(self._stop):
            time.tzset()  # A laptop's time zone can change, and Python would keep the one from startup.
            if self.store is not None and self.store.is_deleted:
                self.fail(
                    f"state directory {self.store.directory} was deleted, so this controller can no longer store "
                    "changes"
                )
            if self.system is not None and self.system.whereis("flurm_sup") is None:
                self._stop_reason = SUPERVISOR_EXIT_REASON
                return self._stop_reason
        return self._stop_reason

    def restart_if_due(self) -> None:
        """Replace this process if `wait` returned for a restart in place. Otherwise return."""
        assert self._upgrades is not None
        self._upgrades.hand_over(self._drain_for_restart, lambda: bool(self._stop_reason) and not self.has_failed)

    def _drain_for_restart(self) -> int:
        """Stop everything except the embedded node daemon, and return its PID or 0. The sockets stay open."""
        assert self.system is not None
        try:
            drain_for_restart(self.system)
        except Exception:
            log.exception("draining the requests failed")
        self._stop_tree()
        for service in (self.munge, self.sack):
            if service is not None:
                service.close()
        return self._node.detach() if self._node is not None else 0

    @property
    def has_failed(self) -> bool:
        """Whether the controller is stopping because of a failure rather than a request."""
        return self.failure is not None or self._stop_reason == SUPERVISOR_EXIT_REASON

    @property
    def is_stopping(self) -> bool:
        """Whether a stop has been requested."""
        return self._stop.is_set()

    def request_stop(self, reason: str) -> None:
        """Make `wait` return, so that its caller stops the controller."""
        if not (reason == DEMOTION_REASON and self._stop.is_set()):  # Any other request to stop takes precedence.
            self._stop_reason = reason
        self._stop.set()

    def fail(self, reason: str) -> None:
        """Record a fatal error and make `wait` return, so that the program exits with an error status."""
        self.failure = reason
        self.request_stop(reason)

    def _must_node_renew_leases(self) -> bool:
        """Return whether this host's node has fenced runs whose leases the other controllers can still grant."""
        cluster = None if self.system is None or self.peering is None else self.system.env.published.known_cluster
        name = self.config.embedded_node_name
        return cluster is not None and any(name in lease.nodes for lease in cluster.leases.values())

    def stop(self) -> None:
        """Stop serving, stop the supervision tree and release all resources. Running jobs continue."""
        self._stop.set()
        if inherited_fds.is_handing_over():  # This release has failed, and the previous one takes everything back.
            return
        if self._node is not None and self._must_node_renew_leases():
            self._node.detach()
        elif self._node is not None:
            self._node.stop()
        if self.system is not None:
            is_running = self.system.whereis("flurm_sup") is not None
            if self.listener.is_open and is_running:
                leave_service(self.config, Membership(self.system), self.listener)
            self._stop_tree()
            for name in (REST_SOCKET, UI_SOCKET, CONTROL_SOCKET):
                with contextlib.suppress(OSError):
                    Path(self.config.state_dir, name).unlink()
        if self.join_server is not None:
            self.join_server.close()
        if self.peering is not None:
            self.peering.close()
        if hasattr(self, "listener"):
            self.listener.close()
        if self.munge is not None:
            self.munge.close(keeps_socket=self.is_demoted)
        if self.sack is not None:
            self.sack.close()
        if self.store is not None:
            self.store.close()

    def _stop_tree(self) -> None:
        """Stop the actors, save the state and close the services that they have used."""
        assert self.system is not None and self._upgrades is not None
        is_running = self.system.whereis("flurm_sup") is not None
        self.system.stop()
        if is_running and not (
            self._upgrades.is_unconfirmed or self.has_failed or self.system.env.published.is_starting
        ):
            snapshot_now(self.system.env, is_stopped=True)
        if self.system.env.primary_programs is not None:
            self.system.env.primary_programs.close()
        if self.system.env.accounts is not None:
            self.system.env.accounts.close()
        if self.system.env.export is not None:
            self.system.env.export.close()
        self.system.env.completions.close()
        if self.system.env.notifier is not None:
            self.system.env.notifier.close()
        self.system.env.webhooks.close()

    def handle_admin_request(self, request: AdminRequest) -> Reply:
        """Execute an administrative request to the controller itself, such as a shutdown."""
        assert self.system is not None
        return admin_requests.execute_admin_request(request, self.system)

    def reconfigure(self) -> Reply:
        """Reload and apply the configuration. On failure, change nothing and return a rejection."""
        assert self._reloader is not None
        return self._reloader.reconfigure()

    def change_config(self, revision: ConfigRevision, *, dry_run: bool, force: bool) -> dict[str, Any]:
        """Validate and commit a revision of the managed configuration. Raises ConfigError."""
        return self._managed.change(revision, dry_run=dry_run, force=force)

    def _reload_config(self) -> Config:
        """Run the `before_reconfigure` hook, then read the configuration."""
        if self.before_reconfigure is not None:
            self.before_reconfigure()
        return self._read_config()

    def reopen_node_log(self) -> None:
        """Make the node daemon that this controller started, if any, reopen its log file after rotation."""
        if self._node is not None:
            self._node.reopen_log()

    def reload_as_follower(self) -> None:
        """Reload the local files after another controller has reconfigured the cluster. Never raises."""
        assert self._reloader is not None
        self._reloader.reload_as_follower()


@contextlib.contextmanager
def _exempt_from_gc() -> Iterator[None]:
    """Disable the cycle collector during the block, then freeze all objects so it never scans them.

    This covers the loaded state. Scanning 100,000 jobs takes a second and finds no garbage.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
