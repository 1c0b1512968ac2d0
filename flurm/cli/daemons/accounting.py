"""flurmdbd among a site's scripts: configuration, log, background, pid file, key and port, SlurmUser, the tree."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from actors.accounting.daemon import Daemon
from actors.accounting.porter import DaemonEnvironment
from actors.failures import Failures
from actors.net.listener import LEAVE_POLL_S, Listener
from actors.net.replays import SharedReplayCache
from flurm.accounting.errors import Away
from flurm.accounting.importing.source import NOT_IMPORTED, is_waiting_at, is_waiting_for_import
from flurm.bridge.users import ids_of
from flurm.cli.daemons import daemon, logs
from flurm.cli.daemons.controller import CODE, check_key
from flurm.cli.daemons.daemon import DaemonError, PidFile, User
from flurm.cli.daemons.options import SLURMDBD, SlurmdbdOptions, fatal
from flurm.config import ConfigError, authority_of
from flurm.config.auth import read_keys_again
from flurm.config.debug_levels import nearest_level
from flurm.config.records import Config
from flurm.config.slurmdbd import DaemonConfig, is_among, load_slurmdbd_conf
from flurm.leaving import ANSWERS_S
from flurm.net.persistent import TurnedDown
from flurm.otp import System
from flurm.storage.errors import StorageError
from flurm.storage.lock import StateDirLock
from protocol.auth import Authority
from protocol.persist import INIT_LIMIT

__all__ = ["run"]

ROOT = "flurmdbd_sup"

log = structlog.get_logger(__name__)


def run(options: SlurmdbdOptions) -> int:
    """Run the daemon until it is told to end; returns its exit status, having said why it did not start."""
    try:
        return _run(options, load_slurmdbd_conf())
    except (ConfigError, StorageError, DaemonError, OSError) as error:
        return fatal(SLURMDBD, error)


def _run(options: SlurmdbdOptions, read: DaemonConfig) -> int:
    config, user = read.config, User(read.config.slurm_user, "SlurmUser")
    if not is_among(read.hosts):
        raise DaemonError(f"this host ({config.controller_name}) is neither DbdHost nor DbdBackupHost")
    user.check(CODE)
    check_key(config)
    daemon.set_process_name(SLURMDBD)
    daemon.prepare(options.nice)
    log_file = _log_to(options, read, user)
    for warning in config.warnings:
        log.warning(warning)
    if options.changes_directory:
        os.chdir(read.log_file.parent if read.log_file else "/")
    served = daemon.stay if options.foreground else daemon.detach()
    pid_file = PidFile(read.pid_file)
    pid_file.take(lambda text: print(f"{SLURMDBD}: {text}", file=sys.stderr), lambda: _check_files(config, user))
    pid_file.give_to(user)
    try:
        user.own_directory(Path(config.state_dir))
        return _serve(read, user, log_file, served)
    finally:
        pid_file.remove()


def _check_files(config: Config, user: User) -> None:
    """Refuse what the start would, each with the rights that it has then. Raises ConfigError, DaemonError."""
    user.make_directory(Path(config.state_dir))
    _authority_of(config, user)
    user.try_out(lambda: _check_database(lambda: is_waiting_at(config.accounting_url or "")))


def _authority_of(config: Config, user: User) -> Authority:
    return authority_of(config, user_ids=ids_of, replay_cache=SharedReplayCache(), ids=(user.uid, user.gid))


def _log_to(options: SlurmdbdOptions, read: DaemonConfig, user: User) -> logs.LogFile | None:
    log_file = None
    if read.log_file is not None:
        user.make_directory(read.log_file.parent)
        log_file = logs.LogFile(read.log_file)
        user.own(log_file.handle)
    sink: logs.Sink = log_file or logs.Syslog(SLURMDBD)
    level = nearest_level(read.debug_level + options.louder)
    logs.begin(level, sink, shown=options.foreground)
    return log_file


def _serve(read: DaemonConfig, user: User, log_file: logs.LogFile | None, served: Callable[[], None]) -> int:
    config = read.config
    authority = _authority_of(config, user)
    is_alone = len(read.hosts) < 2  # else clients had better ask the other one until this one serves
    listener = Listener(
        config.slurmctld_host, config.slurmctld_port, max_message=INIT_LIMIT, max_connections=256, waits=is_alone
    )
    user.become()

    def read_again() -> Config:
        read_keys_again(authority)
        return load_slurmdbd_conf(config.slurm_conf).config

    with StateDirLock(Path(config.state_dir)), contextlib.closing(listener):
        keeper = Daemon(config, read_again, authority.signer)
        _check_database(lambda: is_waiting_for_import(keeper.books.database()))
        system: System[DaemonEnvironment] = System()
        failures = Failures(time.monotonic)
        system.env = DaemonEnvironment(listener=listener, authority=authority, accounts=keeper, failures=failures)
        system.start(f"supervisors.{ROOT}:SPEC", ROOT)
        _obey_signals(keeper, log_file)
        listener.open()
        log.info("flurmdbd is serving requests", port=config.slurmctld_port)
        served()
        hangs = False
        while not keeper.stopping.wait(1.0) and system.whereis(ROOT) is not None:
            hung, hangs = hangs, bool(failures.hanging())
            if hangs and not hung:  # no `flurm status` tells of this daemon
                log.error(
                    "accounting storage unavailable; records are delayed",
                    reason="the database is not responding; it may be hung or locked by another client",
                )
            elif hung and not hangs:
                log.info("accounting database is responding again")
        _leave(listener, keeper)
        system.stop()
        keeper.close()
    return 0 if keeper.stopping.is_set() else 1


def _leave(listener: Listener, keeper: Daemon) -> None:
    """New clients are refused, and go to the other host; those that are here get their answers, for a moment."""
    deadline_s = time.monotonic() + ANSWERS_S
    listener.leave(ANSWERS_S)
    while keeper.has_visitors() and time.monotonic() < deadline_s:
        time.sleep(LEAVE_POLL_S)


def _check_database(is_waiting: Callable[[], bool]) -> None:
    """With an empty registry, controllers would turn all their users away."""
    with contextlib.suppress(Away):  # the bookkeeper tells of that, and tries again
        if is_waiting():
            raise DaemonError(NOT_IMPORTED)


def _obey_signals(keeper: Daemon, log_file: logs.LogFile | None) -> None:
    def reconfigure() -> None:
        logs.reopen(log_file)
        with contextlib.suppress(TurnedDown):  # it is in the log
            keeper.reconfigure()

    ends = dict.fromkeys((signal.SIGTERM, signal.SIGINT), keeper.shut_down)
    daemon.on_signals({**ends, signal.SIGHUP: reconfigure, signal.SIGUSR2: lambda: logs.reopen(log_file)})
