"""The controller as a daemon among a site's scripts: what surrounds `flurm.application` under `flurm slurmctld`.

In this order: configuration, log, the way into the background, pid file (ending the daemon of before, if this one's
files are right), state, keys and sockets, SlurmUser, the tree. Until it serves it still has its caller's standard
error, to say why it does not.
"""

from __future__ import annotations

import os
import pwd
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import structlog

import flurm
from flurm import preparing
from flurm.application import Application, StartFailed
from flurm.cli.daemons import logs, serving
from flurm.cli.daemons.daemon import (
    DaemonError,
    PidFile,
    User,
    detach,
    on_signals,
    prepare,
    set_process_name,
    stay,
    told_to_systemd,
)
from flurm.cli.daemons.options import SLURMCTLD, SlurmctldOptions, fatal, wait_for_file
from flurm.collector import hide_tables
from flurm.config import Config, ConfigError
from flurm.config.drop_in import is_controller_here, load_drop_in, log_path, pid_path, slurm_conf_path
from flurm.config.munge_key import SYSTEM_KEY, is_key_withheld
from flurm.otp import StartError
from flurm.storage.clear import check_alone, clear
from flurm.storage.errors import StorageError
from flurm.tls.files import CertificateError

__all__ = ["CODE", "check_key", "run"]

CODE = (Path(os.__file__), Path(flurm.__file__))
"""What whoever runs the daemon must be able to read: modules are loaded when they are needed."""

log = structlog.get_logger(__name__)


def run(options: SlurmctldOptions) -> int:
    """Run the controller until it is told to end; returns its exit status, having said why it did not start."""
    try:
        return _run(options, slurm_conf_path(options.slurm_conf))
    except (ConfigError, StorageError, DaemonError, OSError) as error:
        return fatal(SLURMCTLD, error)


def _run(options: SlurmctldOptions, slurm_conf: Path) -> int:
    """From the configuration to the end of the daemon."""
    wait_for_file(SLURMCTLD, slurm_conf)

    def read_config() -> Config:
        return load_drop_in(slurm_conf, "SlurmctldDebug", louder=options.louder)

    config = read_config()
    if not is_controller_here(config):
        names = ", ".join(each.name for each in config.controllers) or "nobody"
        raise DaemonError(f"this host ({config.controller_name}) is not a controller; SlurmctldHost names {names}")
    user = User(config.slurm_user, "SlurmUser")
    user.check(CODE)
    check_key(config)
    set_process_name(SLURMCTLD)
    prepare(options.nice)
    log_file = _log_to(options, config, user)
    on_signals({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    os.chdir(config.state_dir if options.in_state_dir else log_file.path.parent if log_file is not None else "/")
    served = told_to_systemd() if options.systemd else stay if options.foreground else detach()
    pid_file = PidFile(pid_path(config, "SlurmctldPidFile", config.controller_name, config.controller_name))
    if not options.systemd:
        pid_file.take(lambda text: print(f"{SLURMCTLD}: {text}", file=sys.stderr), lambda: _check_files(config, user))
        pid_file.give_to(user)
    try:
        if options.clears:
            _clear(config, user)
        for directory in (config.state_dir, config.log_dir):
            user.own_directory(Path(directory))
        return _serve(config, read_config, user, log_file, served)
    finally:
        pid_file.remove()


def check_key(config: Config) -> None:
    """Raises DaemonError where this site's credentials could not be read."""
    if is_key_withheld(config):
        who = pwd.getpwuid(os.geteuid()).pw_name
        raise DaemonError(
            f"user {who} may not read the MUNGE key {SYSTEM_KEY}: start slurmctld as root (User=root in a systemd "
            "unit), and it will switch to SlurmUser; or set munge_key in /etc/flurm/flurm.toml to a copy that "
            "SlurmUser can read"
        )


def _check_files(config: Config, user: User) -> None:
    """Refuse what the start would, each with the rights that it has then. Raises ConfigError, DaemonError."""
    certificates = (config.raft_ca, config.raft_certificate, config.raft_key)
    try:
        preparing.read(config)
        preparing.keys_of(config, (user.uid, user.gid))
        preparing.check_certificates(config)
    except (StartFailed, CertificateError) as error:
        raise DaemonError(str(error)) from error
    if not any(Path(each).is_relative_to(config.state_dir) for each in certificates):  # those are yet to be given it
        user.try_out(lambda: preparing.check_certificates(config))
    user.try_out(lambda: preparing.site_plugins(config))


def _log_to(options: SlurmctldOptions, config: Config, user: User) -> logs.LogFile | None:
    """Begin to log; returns the file, None where it is syslog. Directories that the log and state need are made."""
    user.make_directory(Path(config.state_dir))
    name = config.controller_name
    path = options.log_file or log_path(config, "SlurmctldLogFile", name, name)
    log_file = None
    if path is not None:
        user.make_directory(path.parent)
        log_file = logs.LogFile(path)
        user.own(log_file.handle)
    sink: logs.Sink = log_file or logs.Syslog(SLURMCTLD)
    logs.begin(config.log_level, sink, shown=options.foreground)
    return log_file


def _clear(config: Config, user: User) -> None:
    check_alone(len(config.all_controllers))
    user.own_directory(Path(config.state_dir))
    with user.at_work():
        aside = clear(Path(config.state_dir))
    if aside is not None:
        log.warning("saved controller state cleared by slurmctld -c", kept_in=str(aside))


def _serve(
    config: Config,
    read_config: Callable[[], Config],
    user: User,
    log_file: logs.LogFile | None,
    served: Callable[[], None],
) -> int:
    """Start the controller, say so to the caller, and wait for its end."""
    hide_tables()
    application = Application(config, read_config=read_config, user=user)
    try:
        serving.start_controller(application, log_file)
    except (StartFailed, StartError) as error:
        raise DaemonError(str(error)) from error
    serving.announce(application, slurm_conf=config.slurm_conf)
    served()
    reason = application.wait()
    log.info("controller is stopping", reason=reason)
    application.stop()
    return 1 if application.has_failed else 0
