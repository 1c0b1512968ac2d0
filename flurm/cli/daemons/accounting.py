"""Startup and shutdown of flurmdbd as a replacement for slurmdbd.

In order, it loads the configuration, opens the log, detaches, takes the pid file, loads the key, binds the port,
switches to SlurmUser and starts the supervision tree.
"""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from actors.accounting.acceptor import DbdEnvironment
from flurm.accounting.daemon.backend import DbdBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.importing.source import NOT_IMPORTED, needs_import, url_needs_import
from flurm.app.shutdown import DRAIN_TIMEOUT_S
from flurm.cli.daemons import daemon, logs
from flurm.cli.daemons.controller import CODE_PATHS, check_munge_key_readable
from flurm.cli.daemons.daemon import DaemonError, DaemonUser, PidFile
from flurm.cli.daemons.options import SLURMDBD, SlurmdbdOptions, report_fatal_error
from flurm.config import ConfigError, create_authenticator
from flurm.config.auth import reload_keys
from flurm.config.debug_levels import from_slurm_level
from flurm.config.records import Config
from flurm.config.slurmdbd import DbdConfig, includes_this_host, load_slurmdbd_conf
from flurm.controller.failure_tracker import FailureTracker
from flurm.net.persistent import PersistentRpcError
from flurm.net.server.listener import DRAIN_POLL_S, Listener
from flurm.net.server.replay_cache import SharedReplayCache
from flurm.otp import System
from flurm.portable.clock_steps import guard_timed_waits
from flurm.slurm.name_service import uid_and_gid
from flurm.storage.errors import StorageError
from flurm.storage.lock import StateDirLock
from flurm.util import systemd
from flurm.watchdog.monitor import Watchdog
from protocol.auth import Authenticator
from protocol.persist import MAX_INIT_BYTES
from supervisors import stall_rules

ROOT_SUPERVISOR = "flurmdbd_sup"

log = structlog.get_logger(__name__)


def run(options: SlurmdbdOptions) -> int:
    """Run flurmdbd until it is stopped and return its exit status. Print any startup error."""
    systemd.claim_environment()
    try:
        return _run_daemon(options, load_slurmdbd_conf())
    except (ConfigError, StorageError, DaemonError, OSError) as error:
        return report_fatal_error(SLURMDBD, error)


def _run_daemon(options: SlurmdbdOptions, dbd_config: DbdConfig) -> int:
    """Set up flurmdbd's log, process and pid file, serve until stopped, and return the exit status."""
    config, user = dbd_config.config, DaemonUser(dbd_config.config.slurm_user, "SlurmUser")
    if not includes_this_host(dbd_config.hosts):
        raise DaemonError(f"this host ({config.controller_name}) is neither DbdHost nor DbdBackupHost")
    user.check_can_become(CODE_PATHS)
    check_munge_key_readable(config)
    daemon.set_process_name(SLURMDBD)
    daemon.set_umask_and_nice(options.nice)
    log_file = _set_up_logging(options, dbd_config, user)
    for warning in config.warnings:
        log.warning(warning)
    if options.chdir_to_log:
        os.chdir(dbd_config.log_file.parent if dbd_config.log_file else "/")
    notify_ready = systemd.notify_ready if options.foreground else daemon.detach()
    pid_file = PidFile(dbd_config.pid_file)
    pid_file.acquire(lambda text: print(f"{SLURMDBD}: {text}", file=sys.stderr), lambda: _preflight(config, user))
    pid_file.chown(user)
    try:
        user.chown_tree(Path(config.state_dir))
        return _serve(dbd_config, user, log_file, notify_ready)
    finally:
        pid_file.remove()


def _preflight(config: Config, user: DaemonUser) -> None:
    """Check the state directory, key and database with the privileges that startup will use.

    Raises ConfigError or DaemonError.
    """
    user.make_directory(Path(config.state_dir))
    _load_authority(config, user)
    user.run_in_child(lambda: _require_imported_database(lambda: url_needs_import(config.accounting_url or "")))


def _load_authority(config: Config, user: DaemonUser) -> Authenticator:
    """Load the keys with which the daemon signs and verifies credentials as `user`."""
    return create_authenticator(
        config, user_ids=uid_and_gid, replay_cache=SharedReplayCache(), ids=(user.uid, user.gid)
    )


def _set_up_logging(options: SlurmdbdOptions, dbd_config: DbdConfig, user: DaemonUser) -> logs.LogFile | None:
    """Start logging and return the log file, or None when logging to syslog."""
    log_file = None
    if dbd_config.log_file is not None:
        user.make_directory(dbd_config.log_file.parent)
        log_file = logs.LogFile(dbd_config.log_file)
        user.chown_file(log_file.fd)
    sink: logs.LogSink = log_file or logs.Syslog(SLURMDBD)
    level = from_slurm_level(dbd_config.debug_level + options.verbosity)
    logs.start_logging(level, sink, also_stderr=options.foreground)
    return log_file


def _serve(
    dbd_config: DbdConfig, user: DaemonUser, log_file: logs.LogFile | None, notify_ready: Callable[[], None]
) -> int:
    """Bind flurmdbd's port, switch to `user`, serve until stopped, and return the exit status."""
    config = dbd_config.config
    authority = _load_authority(config, user)
    # With a backup host, clients should try that one until this one is serving.
    is_only_host = len(dbd_config.hosts) < 2
    listener = Listener(
        config.slurmctld_host,
        config.slurmctld_port,
        max_message=MAX_INIT_BYTES,
        max_connections=256,
        waits=is_only_host,
    )
    user.become()

    def reload_config() -> Config:
        """Reload the authentication keys and slurmdbd.conf, and return the new configuration."""
        reload_keys(authority)
        return load_slurmdbd_conf(config.slurm_conf).config

    with StateDirLock(Path(config.state_dir)), contextlib.closing(listener):
        service = DbdBackend(config, reload_config, authority.signer)
        _require_imported_database(lambda: needs_import(service.store.database()))
        system: System[DbdEnvironment] = System()
        failures = FailureTracker(time.monotonic)
        system.env = DbdEnvironment(listener=listener, authority=authority, accounts=service, failures=failures)
        system.start(f"supervisors.{ROOT_SUPERVISOR}:SPEC", ROOT_SUPERVISOR)
        _handle_signals(service, log_file)
        listener.open()
        log.info("flurmdbd is serving requests", port=config.slurmctld_port)
        notify_ready()
        is_hung, watchdog = False, Watchdog(system, stall_rules.FLURMDBD)
        while not watchdog.wait(service.stopping) and system.whereis(ROOT_SUPERVISOR) is not None:
            was_hung, is_hung = is_hung, bool(failures.stalled_tasks())
            if is_hung and not was_hung:  # Log it, because `flurm status` does not cover this daemon.
                log.error(
                    "accounting storage unavailable; records are delayed",
                    reason="the database is not responding; it may be hung or locked by another client",
                )
            elif was_hung and not is_hung:
                log.info("accounting database is responding again")
        _drain_clients(listener, service)
        system.stop()
        service.close()
    return 0 if service.stopping.is_set() else 1


def _drain_clients(listener: Listener, service: DbdBackend) -> None:
    """Refuse new clients so that they fail over, and wait briefly for connected clients to finish."""
    deadline_s = time.monotonic() + DRAIN_TIMEOUT_S
    listener.drain(DRAIN_TIMEOUT_S)
    while service.has_user_sessions() and time.monotonic() < deadline_s:
        time.sleep(DRAIN_POLL_S)


def _require_imported_database(is_import_pending: Callable[[], bool]) -> None:
    """Raise DaemonError if slurmdbd's data has not been imported yet.

    Without its accounts and associations, the controllers would reject all their users.
    """
    with contextlib.suppress(AccountingUnavailableError):  # The accounting writer logs this and retries.
        if is_import_pending():
            raise DaemonError(NOT_IMPORTED)


def _handle_signals(service: DbdBackend, log_file: logs.LogFile | None) -> None:
    """Install the handlers for shutdown, reconfiguration (SIGHUP) and log reopening (SIGUSR2)."""

    def reconfigure() -> None:
        """Reopen flurmdbd's log file and reload its configuration, on SIGHUP."""
        logs.reopen(log_file)
        with contextlib.suppress(PersistentRpcError):  # Already logged.
            service.reconfigure()

    stop_handlers = dict.fromkeys((signal.SIGTERM, signal.SIGINT), service.shut_down)
    guard_timed_waits()
    daemon.install_signal_handlers(
        {**stop_handlers, signal.SIGHUP: reconfigure, signal.SIGUSR2: lambda: logs.reopen(log_file)}
    )
