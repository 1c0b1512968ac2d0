"""The flurmd application: startup, supervision tree, reconfiguration and shutdown.

The spool lock, the authentication key, the listening socket and the optional MUNGE socket are created before the
supervision tree and outlive its actors. Jobs outlive the whole daemon: each step has its own stepd, to which the next
flurmd reconnects.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

import structlog
from msgspec import structs

from flurm.app import launchers
from flurm.app.host_sync import HostSync
from flurm.app.node_upgrades import NodeUpgrades
from flurm.config import Config, ConfigError, create_authenticator, munge_key_path
from flurm.config.auth import reload_keys
from flurm.config.directories import is_spare
from flurm.config.munge_key import read_key
from flurm.config.reconfigure import check_file_not_empty
from flurm.controller import sack_socket
from flurm.net import transport
from flurm.net.server.fd_budget import allowed_connections
from flurm.net.server.listener import Listener
from flurm.net.server.munge_service import MungeService
from flurm.net.server.replay_cache import SharedReplayCache
from flurm.net.server.slurm_port_http import ProbeService
from flurm.net.server.tls_connections import ServerIdentity
from flurm.node import file_limit, slurmd_leftovers
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import ControllerClient
from flurm.node.daemon.curve_progress import ProgressStore
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.health_and_reboot import NodeMaintenance
from flurm.node.daemon.job_user import translate_sender
from flurm.node.daemon.settings import RESTART_ONLY_SETTINGS, FlurmdSettings, build_flurmd_settings
from flurm.node.daemon.slow_requests import (
    MAX_LAUNCHES,
    MAX_LAUNCHES_PER_USER,
    MAX_WAITS,
    MAX_WAITS_PER_USER,
    SlowRequestPool,
)
from flurm.node.daemon.spank import check_plugins, load_plugins
from flurm.node.daemon.step_completion_tree import StepCompletionTree
from flurm.node.daemon.x11 import X11Displays
from flurm.node.daemon_startup import SCRIPT_DRAIN_TIMEOUT_S, SpoolLock, check_spool_allows_exec, make_listen_error
from flurm.node.spank.daemon_side import SlurmdPlugins
from flurm.otp import Crash, OtpError, RuntimeEvent, System
from flurm.portable import kernel, trusted_paths
from flurm.slurm.local_accounts import this_host
from flurm.slurm.name_service import current_user_name, uid_and_gid
from flurm.util import inherited_fds
from flurm.util.log_levels import LEVELS
from flurm.util.os_errors import describe_error, is_resource_exhausted
from flurm.util.threads import adopt_current_thread, background_thread
from flurm.watchdog.monitor import Watchdog
from protocol.auth import Authenticator, MungeKey, Signer, sack
from protocol.messages import ConfigResponse
from supervisors import stall_rules

HANDLERS = 4
MAX_CONNECTIONS = 512
"""The limit on idle client connections. It is lowered if too few descriptors would remain."""
DRAIN_TIMEOUT_S = 5.0
"""How long shutdown waits for requests that other nodes are still working on."""
LISTENER_DRAIN_TIMEOUT_S = 1.0
"""How long shutdown waits for the last accepted clients. A refused client retries, but a dropped one does not."""
POLL_S = 0.05
REPORT_TIMEOUT_S = 2.0
"""How long shutdown waits for a controller to acknowledge the last prolog or epilog."""
HEAP_TRIM_INTERVAL_S = 10.0
QUIET_PERIOD_S = 0.5
"""How long shutdown waits for a launch that immediately follows an epilog, whose prolog would be interrupted."""
SHORTAGE_RETRY_DELAY_S = 5.0
"""The delay before restarting a supervision tree that ran out of threads or file descriptors."""
SHORTAGE_WINDOW_S = 60.0
"""A tree that exits within this time after a shortage is assumed to have failed from it. Its actors may exit slowly."""
ROOT, POOL = "flurmd_sup", "flurmd_handler_pool"

log = structlog.get_logger(__name__)


class NodeDaemon:
    """The flurmd daemon for one node.

    Call `start`, `wait` and `stop` in that order. `request_stop` ends the wait from any thread.
    """

    labels: tuple[str, str, str] = ("", "", "")
    """The Extra, InstanceId and InstanceType with which the node registers."""
    boot_s: int = 0
    """The boot time to report instead of the host's (`slurmd -b`), or 0."""
    _command_dir = ""
    """The directory with the Slurm commands that only jobs get."""
    before_reconfigure: Callable[[], None] | None = None
    """A callback that runs before each reload of the configuration."""

    def __init__(
        self,
        read_config: Callable[[], Config],
        *,
        bind: str = "",
        log_file: str | None = None,
        replace: bool = False,
        joins_with: str | None = None,
        node_conf: str = "",
        save_files: Callable[[ConfigResponse], None] | None = None,
    ) -> None:
        """Create the node daemon without reading its configuration or starting anything.

        `bind` is the address to listen on, and `replace` takes over from a flurmd that holds the spool. `joins_with` is
        the definition with which it registers as a dynamic node. `save_files` stores the files sent with a reconfigure
        before they are read. `node_conf` is the --conf option, from which a configured node takes its Topology.
        """
        self._read_config = read_config
        self._bind = bind
        self._log_file = log_file
        self._replace = replace
        self._joins_with = joins_with
        self._node_conf = node_conf
        self._save_files = save_files
        self._stop = threading.Event()
        self._plugins = SlurmdPlugins()
        self._shortage: tuple[float, str] | None = None
        """The time and description of the last resource shortage that crashed an actor."""
        self._lacks_handlers = False
        self.system: System[NodeEnvironment] | None = None
        self.listener: Listener | None = None
        self.munge: MungeService | None = None
        self.sack: sack_socket.SackSocket | None = None
        self._uses_client_ids = False
        self.lock: SpoolLock | None = None
        self.upgrades: NodeUpgrades | None = None
        self._is_stop_requested = self._is_needed_as_controller = False
        self._sync: HostSync | None = None
        self._reload_lock = threading.Lock()

    def check(self) -> None:
        """Validate the configuration and plugins while another flurmd may still run.

        Raises the errors that starting the daemon would, such as ConfigError or OSError.
        """
        config, settings, _ = self._load_and_check()
        check_plugins(settings, config)

    def _load_and_check(self) -> tuple[Config, FlurmdSettings, Authenticator]:
        """Read the configuration and keys, and check that the spool is usable."""
        config = self._read_config()
        settings = self._build_settings(config)
        slurmd_leftovers.check_no_slurmstepd(Path(settings.spool_dir), settings.node_name)
        check_spool_allows_exec(config, Path(settings.spool_dir))
        # Creating a new key first would make its parents inaccessible.
        os.close(trusted_paths.make_directory(Path(settings.spool_dir)))
        authority = create_authenticator(
            config, user_ids=uid_and_gid, user_names=current_user_name, replay_cache=SharedReplayCache(), is_node=True
        )
        if (host := this_host(config)) is not None:
            authority.host, authority.translate = host, translate_sender
        return config, settings, authority

    def start(self) -> None:
        """Start the daemon. Raises ConfigError, SpoolLockedError, OSError or StartError."""
        config, settings, authority = self._load_and_check()
        self.lock = SpoolLock(settings.spool_dir)
        if self._replace and self.lock.is_held() and not inherited_fds.is_handing_over():
            check_plugins(settings, config)
        self.lock.acquire(replace=self._replace)
        transport.set_default(config)
        if config.host_role:
            self._sync = HostSync(config)
            if self._sync.refresh():  # No job may start under settings that were replaced while the node was down.
                config, settings, authority = self._load_and_check()
        self._command_dir = launchers.install_for_jobs(config, settings.spool_dir)
        settings = self._with_command_dir(settings)
        file_limit.raise_soft_limit()
        if config.slurm_conf is None:  # Jobs inherit this limit unless the submitter's is propagated.
            kernel.raise_locked_memory_limit()
        try:
            self.listener = Listener(
                settings.bind,
                settings.port,
                max_message=settings.max_message,
                max_connections=allowed_connections(MAX_CONNECTIONS),
            )
        except OSError as error:
            raise make_listen_error(config, settings.port, error, settings.bind) from error
        self.listener.identity = ServerIdentity.of_host(config)
        settings = load_plugins(settings, config, self._plugins)
        if (config.munge_socket is not None or config.host_role) and isinstance(authority.signer, Signer):
            self.munge = MungeService.from_config(config, authority.signer.key, authority.user_name)
        if self.munge is not None:
            self.munge.start()
        self._uses_client_ids = config.use_client_ids
        self.sack = sack_socket.start_sack_socket(
            sack.SLURMD_SOCKET, config, authority.signer, lambda: self._uses_client_ids
        )
        self.system = System(self._build_environment(settings, authority, self.listener))
        env = self.system.env
        self.listener.http = ProbeService(lambda: env.settings.serves_http, lambda: True)
        self.system.observers.append(self._observe)
        self.system.start("supervisors.flurmd_sup:SPEC", ROOT)
        self.listener.open()
        self.upgrades = NodeUpgrades(self.system, self.check, self._stop.set)
        self.upgrades.resume()
        if self._sync is not None:
            self._sync.start(self._reload)
            if is_spare(config.state_dir):
                self._watch_as_spare(self._sync)
        log.info("node daemon ready", node=settings.node_name, port=self.listener.address[1], pid=os.getpid())

    def _watch_as_spare(self, sync: HostSync) -> None:
        from flurm.app import spare_host  # Most node daemons never need it.

        def stop_for_controller() -> None:
            self._is_needed_as_controller = True
            self._stop.set()

        spare_host.watch_as_spare(lambda: sync.config, self._stop, stop_for_controller)

    @property
    def is_promoted(self) -> bool:
        """Whether `wait` has returned because this spare must continue as a controller."""
        return self._is_needed_as_controller and not self._is_stop_requested

    def wait(self) -> bool:
        """Block until a stop is requested and return True, or return False if the supervision tree fails.

        A tree that failed from a resource shortage is restarted instead.
        """
        adopt_current_thread("waits for a shutdown request")
        assert self.system is not None
        watchdog = Watchdog(self.system, stall_rules.FLURMD)
        trim_due_s = 0.0
        while not watchdog.wait(self._stop, 0.5):
            if time.monotonic() >= trim_due_s:  # The heap would otherwise keep the size of the largest transfer.
                trim_due_s = time.monotonic() + HEAP_TRIM_INTERVAL_S
                kernel.trim_heap()
            if self.system.whereis(ROOT) is None and not self._restart_after_shortage(self.system):
                log.error("the root supervisor exited after too many process crashes")
                return False
            if self._lacks_handlers:
                self._fill_pool()
        return True

    def _restart_after_shortage(self, system: System[NodeEnvironment]) -> bool:
        """Restart the supervision tree after a delay if a resource shortage ended it; otherwise return False.

        Jobs keep finishing and must still be reported.
        """
        shortage, self._shortage = self._shortage, None
        if shortage is None or time.monotonic() - shortage[0] > SHORTAGE_WINDOW_S:
            return False
        log.error(
            "node daemon ran out of processes or file descriptors; pausing service",
            reason=shortage[1],
            retry_s=SHORTAGE_RETRY_DELAY_S,
        )
        if not self._stop.wait(SHORTAGE_RETRY_DELAY_S):
            with contextlib.suppress(OtpError, RuntimeError):  # `_observe` has recorded the cause.
                system.start("supervisors.flurmd_sup:SPEC", ROOT)
                log.info("node daemon resumed service")
        return True

    def request_stop(self) -> None:
        """Ask the node daemon to shut down, by making `wait` return. Safe to call from any thread."""
        self._is_stop_requested = True
        self._stop.set()

    def restart_if_due(self) -> None:
        """Replace this process if `wait` returned for a restart in place. Otherwise return."""
        assert self.upgrades is not None
        self.upgrades.hand_over(self._drain_for_restart, lambda: self._is_stop_requested)

    def _drain_for_restart(self) -> int:
        """Stop serving but keep the sockets and the spool lock. Return 0, because there is no daemon to adopt."""
        assert self.upgrades is not None
        self.upgrades.stop_serving()
        self._stop_serving(lambda listener: listener.hand_over(DRAIN_TIMEOUT_S))
        return 0

    def stop(self) -> None:
        """Drain requests, stop the supervision tree and release all resources. Running jobs continue."""
        self._stop.set()
        if inherited_fds.is_handing_over():  # This release has failed, and the previous one takes everything back.
            return
        self._stop_serving(lambda listener: listener.drain(LISTENER_DRAIN_TIMEOUT_S))
        if self.listener is not None:
            self.listener.close()
        log.info("node daemon stopped")  # Before releasing the lock, since a successor shares this log.
        if self.lock is not None:
            self.lock.release()

    def _stop_serving(self, drain: Callable[[Listener], object]) -> None:
        """Finish the requests in progress, then stop the actors, the credential sockets and the plugins."""
        if self._sync is not None:
            self._sync.close()
        if self.system is not None:
            _wait_for_scripts(self.system)
            self.system.env.slow_requests.wait(DRAIN_TIMEOUT_S)
            drain(self.system.env.listener)
            self.system.env.srun_launches.wait(DRAIN_TIMEOUT_S)
            self.system.env.job_requests.wait(DRAIN_TIMEOUT_S)
            self.system.stop()
        if self.munge is not None:
            self.munge.close(keeps_socket=self.is_promoted)
        if self.sack is not None:
            self.sack.close()
        self._plugins.stop()

    def reconfigure(self, sent: ConfigResponse | None = None) -> None:
        """Reload and apply the configuration. An invalid one changes nothing.

        Settings that require a restart keep their values. `sent` holds the files that came with the request, for a
        configless node.
        """
        if self._sync is not None:
            self._sync.poll_now()
        self._reload(sent)

    def _reload(self, sent: ConfigResponse | None = None) -> None:
        """Apply the local files. Reloads take turns, so that an older reading cannot replace a newer one."""
        with self._reload_lock:
            self._read_and_apply(sent)

    def _read_and_apply(self, sent: ConfigResponse | None) -> None:
        assert self.system is not None
        if self.before_reconfigure is not None:
            self.before_reconfigure()
        try:
            reload_keys(self.system.env.authority)
            if sent is not None and self._save_files is not None:
                self._save_files(sent)
            config = self._read_config()
            settings = load_plugins(self._reloaded_settings(self.system.env.settings, config), config, self._plugins)
            if settings.controllers != self.system.env.settings.controllers:
                check_file_not_empty(config)
        except (ConfigError, OSError) as error:
            log.error("reconfigure failed; keeping the previous configuration", reason=str(error))
            return
        if _has_munge_key_changed(self.system.env.authority, config):
            log.warning("restart the node daemon to apply the changed setting", key="munge_key")
        LEVELS.set(config.log_level)
        self._uses_client_ids = config.use_client_ids
        self.system.env.settings = settings
        self.system.env.controllers.reconfigure(settings.controllers, settings.message_timeout_s, settings.connect_s)
        env = self.system.env
        for pool in (env.slow_requests, env.waiting_requests, env.srun_launches, env.job_requests):
            pool.trusted_uids = settings.trusted_uids
        self.system.cast(m.REGISTRAR, m.REGISTER)
        log.info("node daemon reconfigured")

    def _build_settings(self, config: Config) -> FlurmdSettings:
        """Derive the node daemon's settings from `config` and the options that it was created with."""
        settings = build_flurmd_settings(
            config,
            own_uid=os.getuid(),
            bind=self._bind,
            log_file=self._log_file,
            joins_with=self._joins_with,
            node_conf=self._node_conf,
        )
        settings = structs.replace(settings, serves_tls=bool(config.host_role and transport.switched_cluster(config)))
        return structs.replace(self._with_command_dir(settings), labels=self.labels, boot_s=self.boot_s)

    def _with_command_dir(self, settings: FlurmdSettings) -> FlurmdSettings:
        return structs.replace(settings, programs=structs.replace(settings.programs, command_dir=self._command_dir))

    def _reloaded_settings(self, running: FlurmdSettings, config: Config) -> FlurmdSettings:
        """Return the new settings, keeping those that need a restart, such as the spool, node name and port."""
        requested = self._build_settings(config)
        for key in RESTART_ONLY_SETTINGS:
            if (old := getattr(running, key)) != (new := getattr(requested, key)):
                log.warning("restart the node daemon to apply the changed setting", key=key, now=old, then=new)
        if requested.node_name != running.node_name:
            slurmd = structs.replace(config.slurmd, node_name=running.node_name)
            requested = self._build_settings(structs.replace(config, slurmd=slurmd))
        if requested.has_gpu_driver_error and not running.has_gpu_driver_error and config.gpu_health_check:
            # Running jobs still use the GPUs. The health check drains the node, and returns it after the repair.
            requested = structs.replace(requested, node_gres=running.node_gres, has_gpu_driver_error=False)
        return structs.replace(requested, **{key: getattr(running, key) for key in RESTART_ONLY_SETTINGS})

    def _build_environment(
        self, settings: FlurmdSettings, authority: Authenticator, listener: Listener
    ) -> NodeEnvironment:
        """Create the services that flurmd's actors share, such as the controller client and request pools."""
        controllers = ControllerClient(
            settings.controllers, authority.signer, settings.message_timeout_s, settings.connect_s
        )
        return NodeEnvironment(
            settings=settings,
            authority=authority,
            listener=listener,
            slow_requests=SlowRequestPool(settings.trusted_uids),
            waiting_requests=SlowRequestPool(settings.trusted_uids, MAX_WAITS, MAX_WAITS_PER_USER),
            srun_launches=SlowRequestPool(settings.trusted_uids, MAX_LAUNCHES, MAX_LAUNCHES_PER_USER),
            job_requests=SlowRequestPool(settings.trusted_uids),
            job_request_slots=threading.Semaphore(HANDLERS - 1),
            controllers=controllers,
            completion_tree=StepCompletionTree(controllers, authority.signer),
            curve_progress=ProgressStore(),
            displays=X11Displays(authority.signer_for),
            started_s=int(time.time()),
            shutdown=self.request_stop,
            maintenance=NodeMaintenance(lambda: self.system.env.settings if self.system is not None else settings),
            reconfigure=self.reconfigure,
            add_job_nodes=self._sync.names.add_job_nodes if self._sync else None,
        )

    def _observe(self, event: RuntimeEvent) -> None:
        """Note actor crashes from a lack of threads or descriptors, and fill a new request handler pool.

        The pool is empty whenever it starts.
        """
        if event.kind == "started" and event.name == POOL:
            try:
                background_thread("starts the request handlers", self._fill_pool).start()
            except RuntimeError:
                self._lacks_handlers = True
        if isinstance(event.reason, Crash) and is_resource_exhausted(event.reason.exception):
            self._shortage = time.monotonic(), describe_error(event.reason.exception)

    def _fill_pool(self) -> None:
        """Start request handlers until the pool is full."""
        assert self.system is not None
        self._lacks_handlers = False
        try:
            for _ in range(HANDLERS - len(self.system.which_children(POOL))):
                self.system.start_child(POOL, {})
        except OtpError as error:
            self._lacks_handlers = True
            if not self._stop.is_set():
                log.warning("cannot start a request handler", reason=str(error))


def _wait_for_scripts(system: System[NodeEnvironment]) -> None:
    """Keep serving until running prologs and epilogs have finished and been reported, up to a timeout.

    Otherwise a waiting srun would fail, and the next flurmd would run them again.
    """

    def is_busy(process: str) -> bool:
        """Notify an actor of the shutdown and return whether it still has work."""
        return bool(system.call(process, m.PrepareToStop(), DRAIN_TIMEOUT_S))

    started_s = last_busy_s = time.monotonic()
    with contextlib.suppress(OtpError):  # The supervision tree has exited or is hung.
        if not is_busy(m.STEPS):
            return
        log.info("waiting for running prologs and epilogs before stopping", at_most_s=SCRIPT_DRAIN_TIMEOUT_S)
        while (now_s := time.monotonic()) < started_s + SCRIPT_DRAIN_TIMEOUT_S:
            if is_busy(m.STEPS):
                last_busy_s = now_s
            elif now_s > last_busy_s + (REPORT_TIMEOUT_S if is_busy(m.REPORTER) else QUIET_PERIOD_S):
                return
            time.sleep(POLL_S)
        log.warning("stopping with prologs or epilogs still running; they will run again at the next start")


def _has_munge_key_changed(authority: Authenticator, config: Config) -> bool:
    """Return whether the MUNGE key file differs from the key in use."""
    if config.host_role or not isinstance(authority.signer, Signer):  # A managed host follows the file.
        return False
    try:
        return MungeKey(read_key(munge_key_path(config), "munge_key")).mac_key != authority.signer.key.mac_key
    except ConfigError:
        return False
