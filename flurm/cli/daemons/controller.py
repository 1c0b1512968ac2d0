"""Startup and shutdown of the controller under `flurm slurmctld`.

In order, it loads the configuration, opens the log, detaches, takes the pid file, opens the state, keys and sockets,
switches to SlurmUser and starts the supervision tree. Taking the pid file stops the previous daemon, but only after a
preflight check. Errors go to the caller's stderr until the controller is serving.
"""

import os
import pwd
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import structlog

import flurm
from flurm.app import startup
from flurm.app.application import Application
from flurm.app.startup import StartupError
from flurm.cli.daemons import logs, serving
from flurm.cli.daemons.daemon import (
    DaemonError,
    DaemonUser,
    PidFile,
    detach,
    install_signal_handlers,
    make_systemd_notifier,
    noop_notifier,
    set_process_name,
    set_umask_and_nice,
)
from flurm.cli.daemons.options import SLURMCTLD, SlurmctldOptions, report_fatal_error, wait_for_file
from flurm.config import Config, ConfigError
from flurm.config.drop_in import is_controller_host, load_drop_in, log_path, pid_path, slurm_conf_path
from flurm.config.munge_key import SYSTEM_KEY, is_munged_key_unreadable
from flurm.otp import StartError
from flurm.storage.clear import check_single_controller, clear
from flurm.storage.errors import StorageError
from flurm.tls.files import CertificateError
from flurm.upgrade import handover
from flurm.util import inherited_fds, systemd
from flurm.util.gc_tuning import tune_controller_gc

CODE_PATHS = (Path(os.__file__), Path(flurm.__file__))
"""Code that the daemon's user must be able to read, because modules are imported on demand."""

log = structlog.get_logger(__name__)


def run(options: SlurmctldOptions) -> int:
    """Run the controller until it is stopped and return its exit status. Print any startup error."""
    systemd.claim_environment()
    try:
        return _run_daemon(options, slurm_conf_path(options.slurm_conf))
    except (ConfigError, StorageError, DaemonError, OSError) as error:
        return report_fatal_error(SLURMCTLD, error)


def _run_daemon(options: SlurmctldOptions, slurm_conf: Path) -> int:
    """Set up the controller as slurmctld, serve until it is stopped, and return the exit status."""
    wait_for_file(SLURMCTLD, slurm_conf)

    def read_config() -> Config:
        """Load the controller's configuration from slurm.conf, applying -v and -q to the log level."""
        return load_drop_in(slurm_conf, "SlurmctldDebug", verbosity=options.verbosity)

    config = read_config()
    if not is_controller_host(config):
        names = ", ".join(controller.name for controller in config.controllers) or "nobody"
        raise DaemonError(f"this host ({config.controller_name}) is not a controller; SlurmctldHost names {names}")
    user = DaemonUser(config.slurm_user, "SlurmUser")
    user.check_can_become(CODE_PATHS)
    check_munge_key_readable(config)
    set_process_name(SLURMCTLD)
    set_umask_and_nice(0 if handover.received else options.nice)
    log_file = _set_up_logging(options, config, user)
    install_signal_handlers({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    handover.append_arguments("-f", str(slurm_conf), *(("-L", str(options.log_file)) if options.log_file else ()))
    if handover.received is None:  # A restart in place keeps the directory, which SlurmUser may be unable to enter.
        os.chdir(config.state_dir if options.chdir_to_state else log_file.path.parent if log_file is not None else "/")
    keeps_process = options.foreground or handover.received is not None
    notify_ready = make_systemd_notifier() if options.systemd else noop_notifier if keeps_process else detach()
    pid_file = PidFile(pid_path(config, "SlurmctldPidFile", config.controller_name, config.controller_name))
    if handover.received is not None and not options.systemd:
        pid_file.reacquire(log.warning)
    elif not options.systemd:
        pid_file.acquire(
            lambda text: print(f"{SLURMCTLD}: {text}", file=sys.stderr), lambda: _preflight(config, user, options)
        )
        pid_file.chown(user)
    try:
        if options.clear_state and handover.received is None:
            _clear_state(config, user)
        for directory in (config.state_dir, config.log_dir):
            user.chown_tree(Path(directory))
        return _serve(config, read_config, user, log_file, notify_ready)
    finally:
        pid_file.remove()


def check_munge_key_readable(config: Config) -> None:
    """Raise DaemonError if this user may not read the site's MUNGE key."""
    if is_munged_key_unreadable(config):
        user_name = pwd.getpwuid(os.geteuid()).pw_name
        raise DaemonError(
            f"user {user_name} may not read the MUNGE key {SYSTEM_KEY}: start slurmctld as root (User=root "
            "in a systemd "
            "unit), and it will switch to SlurmUser; or set munge_key in /etc/flurm/flurm.toml to a copy that "
            "SlurmUser can read"
        )


def _preflight(config: Config, user: DaemonUser, options: SlurmctldOptions) -> None:
    """Check the configuration, keys, certificates and plugins with the privileges that startup will use.

    Raises ConfigError or DaemonError.
    """
    if config.no_quick_restart and not options.replaces_daemon:
        raise DaemonError("a controller is already running and no_quick_restart is set; stop it first, or use -i")
    certificates = (config.raft_ca, config.raft_certificate, config.raft_key)
    try:
        startup.read_config_files(config)
        startup.load_keys(config, (user.uid, user.gid))
        startup.check_certificates(config)
    except (StartupError, CertificateError) as error:
        raise DaemonError(str(error)) from error
    # Skip certificates in the state directory, which SlurmUser does not own yet.
    if not any(Path(path).is_relative_to(config.state_dir) for path in certificates):
        user.run_in_child(lambda: startup.check_certificates(config))
    user.run_in_child(lambda: startup.discover_site_plugins(config))


def _set_up_logging(options: SlurmctldOptions, config: Config, user: DaemonUser) -> logs.LogFile | None:
    """Start logging and return the log file, or None when logging to syslog.

    Also create the log and state directories.
    """
    user.make_directory(Path(config.state_dir))
    name = config.controller_name
    path = options.log_file or log_path(config, "SlurmctldLogFile", name, name)
    log_file, problem = None, ""
    if path is not None:
        try:
            user.make_directory(path.parent)
            log_file = logs.LogFile(path)
            user.chown_file(log_file.fd)
        except OSError as error:
            if handover.received is None:
                raise
            log_file, problem = logs.LogFile(path, inherited_fds.take_log()), str(error)
        inherited_fds.keep_log(log_file.fd)
    sink: logs.LogSink = log_file or logs.Syslog(SLURMCTLD)
    logs.start_logging(config.log_level, sink, also_stderr=options.foreground)
    if problem:
        log.warning("cannot reopen the log file after the restart in place", reason=problem)
    return log_file


def _clear_state(config: Config, user: DaemonUser) -> None:
    """Move the saved state aside for `slurmctld -c`. This requires a single-controller cluster."""
    check_single_controller(len(config.all_controllers))
    user.chown_tree(Path(config.state_dir))
    with user.impersonate():
        moved_to = clear(Path(config.state_dir))
    if moved_to is not None:
        log.warning("saved controller state cleared by slurmctld -c", kept_in=str(moved_to))


def _serve(
    config: Config,
    read_config: Callable[[], Config],
    user: DaemonUser,
    log_file: logs.LogFile | None,
    notify_ready: Callable[[], None],
) -> int:
    """Start the controller, report readiness, wait until it stops, and return the exit status."""
    application = Application(config, read_config=read_config, user=user)
    tune_controller_gc(application.count_jobs)
    try:
        serving.start_controller(application, log_file)
    except (StartupError, StartError) as error:
        raise DaemonError(str(error)) from error
    serving.log_readiness(application, slurm_conf=config.slurm_conf)
    notify_ready()
    reason = application.wait()
    application.restart_if_due()
    log.info("controller is stopping", reason=reason)
    application.stop()
    return 1 if application.has_failed else 0
