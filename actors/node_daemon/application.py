"""The node daemon as an application: what must exist before its tree, the tree itself, and the way down.

Before the tree: the lock on the spool, the shared key, the listening socket, the MUNGE socket where one is named. They
outlive every process of the tree. Jobs outlive all of it: each has a step manager of its own, which the next daemon
finds again.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

import structlog
from msgspec import structs

from actors.net import sack_socket
from actors.net.descriptors import room
from actors.net.listener import Listener
from actors.net.munge_service import MungeService
from actors.net.replays import SharedReplayCache
from actors.node_daemon import messages as m
from actors.node_daemon.controllers import Controllers
from actors.node_daemon.displays import Displays
from actors.node_daemon.environment import NodeEnvironment
from actors.node_daemon.lingering import LAUNCHES, LAUNCHES_OF_ONE_USER, Lingering
from actors.node_daemon.plugins import check_plugins, with_plugins
from actors.node_daemon.registrar import REGISTER
from actors.node_daemon.settings import LASTING, Settings, settings_of
from actors.node_daemon.tree import Tree
from actors.node_daemon.upkeep import Upkeep
from flurm.bridge.users import ids_of
from flurm.config import Config, ConfigError, authority_of, munge_key_path
from flurm.config.auth import read_keys_again
from flurm.config.munge_key import read_key
from flurm.config.reconfigure import check_not_emptied
from flurm.log_levels import LEVELS
from flurm.node import file_limit, predecessor
from flurm.node.daemon import PROGRAMS_S, SpoolLock, check_scripts_run, port_refused
from flurm.node.spank.around import Resident
from flurm.os_errors import in_words, is_shortage
from flurm.otp import Crash, OtpError, RuntimeEvent, System
from flurm.storage import trusted_paths
from flurm.threads import helper, take_name
from protocol.auth import Authority, MungeKey, Signer, sack
from protocol.messages import ConfigResponse

HANDLERS = 4
CONNECTIONS = 512
"""Clients that may be silent at once: fewer where that would leave too few descriptors for everything else."""
PATIENCE_S = 5.0
"""How long the way down waits for requests that further nodes still work on."""
ANSWERS_S = 1.0
"""And for the last callers. Later ones are refused, and call again; one that is taken and dropped cannot know to."""
POLL_S = 0.05
REPORTS_S = 2.0
"""How long the way down waits for a controller to hear of the last prolog or epilog."""
QUIET_S = 0.5
"""And for the launch that follows the end of an epilog at once, whose prolog would be cut off."""
SHORTAGE_S = 5.0
"""How long a tree rests that has given up for want of threads or open files."""
BLAMED_S = 60.0
"""How long after such a want the end of a tree is put down to it: its processes may each take their time to end."""
ROOT, POOL = "flurmd_sup", "flurmd_handler_pool"

log = structlog.get_logger(__name__)


class NodeDaemon:
    """One node. `start`, then `wait`; `request_stop` from anywhere ends the waiting, `stop` the daemon."""

    at_reconfigure: Callable[[], None] | None = None
    """What is done each time before the configuration is read again."""

    def __init__(
        self,
        read_config: Callable[[], Config],
        *,
        bind: str = "",
        log_file: str | None = None,
        replace: bool = False,
        joins_with: str | None = None,
        take_files: Callable[[ConfigResponse], None] | None = None,
    ) -> None:
        """`take_files` is given the files that a controller sends with a reconfiguration, before they are read."""
        self._read_config = read_config
        self._bind = bind
        self._log_file = log_file
        self._replace = replace
        self._joins_with = joins_with
        self._take_files = take_files
        self._stop = threading.Event()
        self._plugins = Resident()
        self._shortage: tuple[float, str] | None = None
        """When a process last ended for one, and what was short."""
        self._lacks_handlers = False
        self.system: System[NodeEnvironment] | None = None
        self.listener: Listener | None = None
        self.munge: MungeService | None = None
        self.sack: sack_socket.SackSocket | None = None
        self._uses_client_ids = False
        self.lock: SpoolLock | None = None

    def check(self) -> None:
        """Refuse the files that `start` would, while another daemon still serves. Raises as `start`."""
        config, settings, _ = self._read_files()
        check_plugins(settings, config)

    def _read_files(self) -> tuple[Config, Settings, Authority]:
        config = self._read_config()
        settings = self._settings(config)
        predecessor.check_is_gone(Path(settings.spool_dir), settings.node_name)
        check_scripts_run(config, Path(settings.spool_dir))
        os.close(trusted_paths.make_directory(Path(settings.spool_dir)))  # a new key would close the way there
        return config, settings, authority_of(config, user_ids=ids_of, replay_cache=SharedReplayCache(), is_a_node=True)

    def start(self) -> None:
        """Bring everything up. Raises ConfigError, SpoolHeldError, OSError, StartError."""
        config, settings, authority = self._read_files()
        self.lock = SpoolLock(settings.spool_dir)
        if self._replace and self.lock.is_held():
            check_plugins(settings, config)
        self.lock.take(replace=self._replace)
        file_limit.lift()
        try:
            self.listener = Listener(
                settings.bind, settings.port, max_message=settings.max_message, max_connections=room(CONNECTIONS)
            )
        except OSError as error:
            raise port_refused(config, settings.port, error, settings.bind) from error
        settings = with_plugins(settings, config, self._plugins)
        if config.munge_socket is not None and isinstance(authority.signer, Signer):
            self.munge = MungeService.of(config, authority.signer.key)
        if self.munge is not None:
            self.munge.start()
        self._uses_client_ids = config.use_client_ids
        self.sack = sack_socket.serve(sack.OF_NODE, config, authority.signer, lambda: self._uses_client_ids)
        self.system = System(self._environment(settings, authority, self.listener))
        self.system.observers.append(self._observe)
        self.system.start("supervisors.flurmd_sup:SPEC", ROOT)
        self.listener.open()
        log.info("node daemon ready", node=settings.node_name, port=self.listener.address[1], pid=os.getpid())

    def wait(self) -> bool:
        """Wait until somebody stops the daemon; False where its tree gives up instead, but for a shortage."""
        take_name("waits for a shutdown request")
        while not self._stop.wait(0.5):
            if self.system is None:
                continue
            if self.system.whereis(ROOT) is None and not self._outlast_shortage(self.system):
                log.error("the root supervisor exited after too many process crashes")
                return False
            if self._lacks_handlers:
                self._fill_pool()
        return True

    def _outlast_shortage(self, system: System[NodeEnvironment]) -> bool:
        """Try a new tree in a while where the last one had no room: jobs end, and have to be reported."""
        shortage, self._shortage = self._shortage, None
        if shortage is None or time.monotonic() - shortage[0] > BLAMED_S:
            return False
        log.error(
            "node daemon ran out of processes or file descriptors; pausing service",
            reason=shortage[1],
            retry_s=SHORTAGE_S,
        )
        if not self._stop.wait(SHORTAGE_S):
            with contextlib.suppress(OtpError, RuntimeError):  # the observer has seen why
                system.start("supervisors.flurmd_sup:SPEC", ROOT)
                log.info("node daemon resumed service")
        return True

    def request_stop(self) -> None:
        """Have `wait` return."""
        self._stop.set()

    def stop(self) -> None:
        """Stop the tree, then let go of everything. Running jobs go on."""
        self._stop.set()
        if self.system is not None:
            _await_programs(self.system)
            self.system.env.lingering.wait(PATIENCE_S)
            self.system.env.listener.leave(ANSWERS_S)
            self.system.env.launching.wait(PATIENCE_S)
            self.system.env.ordering.wait(PATIENCE_S)
            self.system.stop()
        if self.listener is not None:
            self.listener.close()
        if self.munge is not None:
            self.munge.close()
        if self.sack is not None:
            self.sack.close()
        self._plugins.stop()
        log.info("node daemon stopped")  # before a successor, which waits for the lock, writes to the same log
        if self.lock is not None:
            self.lock.release()

    def reconfigure(self, sent: ConfigResponse | None = None) -> None:
        """Read the configuration again and use it; a faulty one changes nothing. What is LASTING stays. `sent` are
        the files that came with the request, for a node that has none of its own."""
        assert self.system is not None
        if self.at_reconfigure is not None:
            self.at_reconfigure()
        try:
            read_keys_again(self.system.env.authority)
            if sent is not None and self._take_files is not None:
                self._take_files(sent)
            config = self._read_config()
            settings = with_plugins(self._following(self.system.env.settings, config), config, self._plugins)
            if settings.controllers != self.system.env.settings.controllers:
                check_not_emptied(config)
        except (ConfigError, OSError) as error:
            log.error("reconfigure failed; keeping the previous configuration", reason=str(error))
            return
        if _is_of_another_key(self.system.env.authority, config):
            log.warning("restart the node daemon to apply the changed setting", key="munge_key")
        LEVELS.set(config.log_level)
        self._uses_client_ids = config.use_client_ids
        self.system.env.settings = settings
        self.system.env.controllers.renew(settings.controllers, settings.message_timeout_s, settings.connect_s)
        for exchanges in (self.system.env.lingering, self.system.env.launching, self.system.env.ordering):
            exchanges.trusted_uids = settings.trusted_uids
        self.system.cast(m.REGISTRAR, REGISTER)
        log.info("node daemon reconfigured")

    def _settings(self, config: Config) -> Settings:
        return settings_of(
            config, own_uid=os.getuid(), bind=self._bind, log_file=self._log_file, joins_with=self._joins_with
        )

    def _following(self, running: Settings, config: Config) -> Settings:
        """The settings of a daemon that runs: its jobs are in its spool, and its controllers know its name and port."""
        asked = self._settings(config)
        for key in LASTING:
            if (now := getattr(running, key)) != (then := getattr(asked, key)):
                log.warning("restart the node daemon to apply the changed setting", key=key, now=now, then=then)
        if asked.node_name != running.node_name:
            own = structs.replace(config.slurmd, node_name=running.node_name)
            asked = self._settings(structs.replace(config, slurmd=own))
        return structs.replace(asked, **{key: getattr(running, key) for key in LASTING})

    def _environment(self, settings: Settings, authority: Authority, listener: Listener) -> NodeEnvironment:
        controllers = Controllers(
            settings.controllers, authority.signer, settings.message_timeout_s, settings.connect_s
        )
        return NodeEnvironment(
            settings=settings,
            authority=authority,
            listener=listener,
            lingering=Lingering(settings.trusted_uids),
            launching=Lingering(settings.trusted_uids, LAUNCHES, LAUNCHES_OF_ONE_USER),
            ordering=Lingering(settings.trusted_uids),
            for_orders=threading.Semaphore(HANDLERS - 1),
            controllers=controllers,
            tree=Tree(controllers, authority.signer),
            displays=Displays(authority.signer),
            started_s=int(time.time()),
            shutdown=self.request_stop,
            upkeep=Upkeep(lambda: self.system.env.settings if self.system is not None else settings),
            reconfigure=self.reconfigure,
        )

    def _observe(self, event: RuntimeEvent) -> None:
        """Fill the pool of handlers whenever it starts: its children are not declared, so a restart begins empty."""
        if event.kind == "started" and event.name == POOL:
            try:
                helper("starts the request handlers", self._fill_pool).start()
            except RuntimeError:
                self._lacks_handlers = True
        if isinstance(event.reason, Crash) and is_shortage(event.reason.exception):
            self._shortage = time.monotonic(), in_words(event.reason.exception)

    def _fill_pool(self) -> None:
        assert self.system is not None
        self._lacks_handlers = False
        try:
            for _ in range(HANDLERS - len(self.system.which_children(POOL))):
                self.system.start_child(POOL, {})
        except OtpError as error:
            self._lacks_handlers = True
            if not self._stop.is_set():
                log.warning("cannot start a request handler", reason=str(error))


def _await_programs(system: System[NodeEnvironment]) -> None:
    """Serve on while prologs and epilogs run, and until a controller knows what came of them: an srun that waits for
    one would fail, and the next daemon run it again."""

    def is_at_work(process: str) -> bool:
        return bool(system.call(process, m.WindDown(), PATIENCE_S))

    began_s = seen_s = time.monotonic()
    with contextlib.suppress(OtpError):  # its tree has given up, or hangs
        if not is_at_work(m.STEPS):
            return
        log.info("waiting for running prologs and epilogs before stopping", at_most_s=PROGRAMS_S)
        while (now_s := time.monotonic()) < began_s + PROGRAMS_S:
            if is_at_work(m.STEPS):
                seen_s = now_s
            elif now_s > seen_s + (REPORTS_S if is_at_work(m.REPORTER) else QUIET_S):
                return
            time.sleep(POLL_S)
        log.warning("stopping with prologs or epilogs still running; they will run again at the next start")


def _is_of_another_key(authority: Authority, config: Config) -> bool:
    """Whether the MUNGE key that a daemon goes by is no longer the one in its file."""
    if not isinstance(authority.signer, Signer):
        return False
    try:
        return MungeKey(read_key(munge_key_path(config), "munge_key")).mac_key != authority.signer.key.mac_key
    except ConfigError:
        return False
