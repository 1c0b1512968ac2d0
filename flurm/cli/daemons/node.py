"""The node daemon among a site's scripts: what surrounds `actors.node_daemon` under `flurm slurmd`.

In this order: configuration, log, the way into the background, pid file (ending the daemon of before, whose jobs run
on, if this one's files are right), the daemon. Until it serves it still has its caller's standard error, to say why it
does not.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path

import structlog

from actors.node_daemon.application import NodeDaemon
from flurm.cli.configless import ServedFiles
from flurm.cli.daemons import logs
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
from flurm.cli.daemons.options import SLURMD, SlurmdOptions, fatal, wait_for_file
from flurm.cli.daemons.serving import serve_node
from flurm.config import Config, ConfigError
from flurm.config.drop_in import load_drop_in, log_path, pid_path, slurm_conf_path
from flurm.config.own_names import nodes_here
from flurm.config.roles import Role
from flurm.node import predecessor
from flurm.node.daemon import SpoolHeldError
from flurm.otp import OtpError
from flurm.storage import trusted_paths

__all__ = ["node_name_of", "run"]

CONFIGLESS_DIR = Path("/run/slurm/conf")
"""Where Slurm's commands on the node look for what slurmd was sent."""
USUAL_SPOOL_DIR = "/var/spool/slurmd"

log = structlog.get_logger(__name__)


def run(options: SlurmdOptions) -> int:
    """Run the node daemon until it is told to end; returns its exit status, having said why it did not start."""
    try:
        return _run(options)
    except (ConfigError, DaemonError, SpoolHeldError, OSError, OtpError) as error:
        return fatal(SLURMD, error)


def node_name_of(config: Config, hostname: str, wanted: str | None, *, joins: bool = False) -> str:
    """The node that this host is: the one wanted, or the one whose NodeHostname it has. Raises DaemonError."""
    if joins:
        return wanted or hostname
    if wanted is not None:
        if config.node(wanted) is None:
            raise DaemonError(f"-N {wanted}: slurm.conf has no such node")
        return wanted
    here = nodes_here(config.nodes, hostname)
    if len(here) == 1:
        return here[0]
    if here:
        raise DaemonError(f"slurm.conf has several nodes on {hostname}; select one with -N: {', '.join(here)}")
    raise DaemonError(f"slurm.conf has no node whose NodeHostname is {hostname}; specify this node's name with -N")


def _run(options: SlurmdOptions) -> int:
    """From the configuration to the end of the daemon."""
    if os.geteuid() != 0:
        print(f"{SLURMD}: not running as root: jobs of other users cannot be started", file=sys.stderr)
    served_files = ServedFiles(options.conf_server, CONFIGLESS_DIR) if options.conf_server is not None else None
    read_config = _reader(options, served_files)
    config = read_config()
    name, hostname = config.slurmd.node_name, _hostname()
    set_process_name(SLURMD)
    prepare(options.nice)
    log_file = _log_to(options, config)
    on_signals({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    spool_dir = Path(config.spool_dir_of(name, hostname))
    predecessor.check_is_gone(spool_dir, name)  # before the pid file ends the slurmd that they need
    os.chdir(_made(spool_dir) if options.in_spool_dir else log_file.path.parent if log_file is not None else "/")
    served = told_to_systemd() if options.systemd else stay if options.foreground else detach()
    daemon = NodeDaemon(
        lambda: _read_again(read_config),
        log_file=str(log_file.path) if log_file is not None else None,
        replace=True,
        joins_with=options.joins_with if options.joins else None,
        take_files=served_files.take if served_files is not None else None,
    )
    pid_file = PidFile(pid_path(config, "SlurmdPidFile", name, hostname))
    if not options.systemd:
        pid_file.take(lambda text: print(f"{SLURMD}: {text}", file=sys.stderr), daemon.check)
    try:
        return serve_node(daemon, log_file, served)
    finally:
        pid_file.remove()


def _reader(options: SlurmdOptions, served_files: ServedFiles | None) -> Callable[[], Config]:
    """How the configuration is read, now and at every SIGHUP; a controller that serves it is asked again."""

    def read_config() -> Config:
        if served_files is not None:
            slurm_conf = served_files.slurm_conf()
        else:
            slurm_conf = slurm_conf_path(options.slurm_conf)
            wait_for_file(SLURMD, slurm_conf)
        config = load_drop_in(slurm_conf, "SlurmdDebug", louder=options.louder, role=Role.NODE)
        User(config.slurm_user, "SlurmUser")  # else the node would look well, and refuse all that its controller says
        if served_files is not None:
            served_files.know(config)
        overrides = {"slurmd.node_name": node_name_of(config, _hostname(), options.node_name, joins=options.joins)}
        if config.slurmd_spool_dir is None:
            overrides["slurmd.spool_dir"] = USUAL_SPOOL_DIR
        return load_drop_in(slurm_conf, "SlurmdDebug", louder=options.louder, overrides=overrides, role=Role.NODE)

    return read_config


def _read_again(read_config: Callable[[], Config]) -> Config:
    """What keeps a daemon from starting is, once it runs, a fault of the configuration. Raises ConfigError."""
    try:
        return read_config()
    except DaemonError as error:
        raise ConfigError(str(error), file=SLURMD) from error


def _log_to(options: SlurmdOptions, config: Config) -> logs.LogFile | None:
    """Begin to log; returns the file, None where it is syslog."""
    path = options.log_file or log_path(config, "SlurmdLogFile", config.slurmd.node_name, _hostname())
    log_file = logs.LogFile(_made(path.parent) / path.name) if path is not None else None
    sink: logs.Sink = log_file or logs.Syslog(SLURMD)
    logs.begin(config.log_level, sink, shown=options.foreground)
    return log_file


def _made(directory: Path) -> Path:
    os.close(trusted_paths.make_directory(directory))
    return directory


def _hostname() -> str:
    return socket.gethostname().partition(".")[0]
