"""Startup and shutdown of the node daemon under `flurm slurmd`.

In order, it loads the configuration, opens the log, detaches, takes the pid file and starts the daemon. Taking the pid
file stops the previous daemon, but not its jobs, and only after a preflight check. Errors go to the caller's stderr
until the daemon is serving.
"""

import os
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path

import psutil
import structlog
from msgspec import structs

from flurm.app.flurmd import NodeDaemon
from flurm.cli.daemons import logs
from flurm.cli.daemons.configless import CONFIGLESS_DIR, ConfiglessCache, find_servers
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
from flurm.cli.daemons.options import SLURMD, SlurmdOptions, report_fatal_error, wait_for_file
from flurm.cli.daemons.serving import serve_node
from flurm.config import Config, ConfigError
from flurm.config.drop_in import SYSTEM_SLURM_CONF, load_drop_in, log_path, pid_path, slurm_conf_path
from flurm.config.hostnames import find_local_nodes
from flurm.config.roles import ConfigRole
from flurm.node import slurmd_leftovers
from flurm.node.daemon.settings import build_flurmd_settings
from flurm.node.daemon_startup import SpoolLockedError
from flurm.node.gres.conf import describe_device
from flurm.otp import OtpError
from flurm.portable import trusted_paths
from flurm.upgrade import handover
from flurm.util import systemd

DEFAULT_SPOOL_DIR = "/var/spool/slurmd"

log = structlog.get_logger(__name__)


def run(options: SlurmdOptions) -> int:
    """Run the node daemon until it is stopped and return its exit status. Print any startup error."""
    systemd.claim_environment()
    try:
        return _run_daemon(options)
    except (ConfigError, DaemonError, SpoolLockedError, OSError, OtpError) as error:
        return report_fatal_error(SLURMD, error)


def print_gres(options: SlurmdOptions) -> int:
    """Print this node's GRES to stderr, as `slurmd -G` does, and return the exit status."""
    try:
        config = _make_config_loader(options, _find_config_cache(options))()
        joins_with = options.dynamic_conf if options.is_dynamic else None
        settings = build_flurmd_settings(config, own_uid=os.getuid(), joins_with=joins_with)
    except (ConfigError, DaemonError, OSError) as error:
        return report_fatal_error(SLURMD, error)
    for device in settings.node_gres.devices:
        print(f"Gres {describe_device(device)} Count={device.count}", file=sys.stderr)
    return 0


def resolve_node_name(config: Config, hostname: str, requested: str | None, *, is_dynamic: bool = False) -> str:
    """Return this daemon's node name: `requested`, or the node whose NodeHostname is `hostname`.

    A dynamic node need not be configured. Raises DaemonError if no single node matches.
    """
    if is_dynamic:
        return requested or hostname
    if requested is not None:
        if config.node(requested) is None:
            raise DaemonError(f"-N {requested}: slurm.conf has no such node")
        return requested
    local_nodes = find_local_nodes(config.nodes, hostname)
    if len(local_nodes) == 1:
        return local_nodes[0]
    if local_nodes:
        raise DaemonError(f"slurm.conf has several nodes on {hostname}; select one with -N: {', '.join(local_nodes)}")
    raise DaemonError(f"slurm.conf has no node whose NodeHostname is {hostname}; specify this node's name with -N")


def _run_daemon(options: SlurmdOptions) -> int:
    """Set up the node daemon as slurmd, serve until it is stopped, and return the exit status."""
    if os.geteuid() != 0:
        print(f"{SLURMD}: not running as root: jobs of other users cannot be started", file=sys.stderr)
    slurm_conf, config_cache = slurm_conf_path(options.slurm_conf), _find_config_cache(options)
    read_config = _make_config_loader(options, config_cache)
    config = read_config()
    name, hostname = config.slurmd.node_name, _short_hostname()
    set_process_name(SLURMD)
    set_umask_and_nice(0 if handover.received else options.nice)
    log_file = _set_up_logging(options, config)
    install_signal_handlers({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    spool_dir = Path(config.node_spool_dir(name, hostname))
    # Check for Slurm's job steps first: taking the pid file stops the slurmd that they need.
    slurmd_leftovers.check_no_slurmstepd(spool_dir, name)
    handover.append_arguments("-f", str(slurm_conf), *(("-L", str(options.log_file)) if options.log_file else ()))
    os.chdir(
        _ensure_directory(spool_dir)
        if options.chdir_to_spool
        else log_file.path.parent
        if log_file is not None
        else "/"
    )
    keeps_process = options.foreground or handover.received is not None
    notify_ready = make_systemd_notifier() if options.systemd else noop_notifier if keeps_process else detach()
    daemon = NodeDaemon(
        lambda: _reload_config(read_config),
        log_file=str(log_file.path) if log_file is not None else None,
        replace=True,
        joins_with=options.dynamic_conf if options.is_dynamic else None,
        node_conf=options.dynamic_conf,
        save_files=config_cache.store_pushed if config_cache is not None else None,
    )
    daemon.labels = options.labels
    if options.reports_reboot:
        # The process's start time survives a restart in place. It is truncated twice, and must not precede the request
        # for the reboot.
        daemon.boot_s = int(psutil.Process().create_time()) + 2
    pid_file = PidFile(pid_path(config, "SlurmdPidFile", name, hostname))
    if handover.received is not None and not options.systemd:
        pid_file.reacquire(log.warning)
    elif not options.systemd:
        pid_file.acquire(lambda text: print(f"{SLURMD}: {text}", file=sys.stderr), daemon.check)
    try:
        return serve_node(daemon, log_file, notify_ready)
    finally:
        pid_file.remove()


def _find_config_cache(options: SlurmdOptions) -> ConfiglessCache | None:
    """Return the cache for the files of a controller, or None if this node has its own slurm.conf."""
    servers, slurm_conf = options.conf_server, slurm_conf_path(options.slurm_conf)
    if servers is None and slurm_conf == Path(SYSTEM_SLURM_CONF) and not os.access(slurm_conf, os.F_OK):
        servers = find_servers()
    return ConfiglessCache(servers, CONFIGLESS_DIR) if servers is not None else None


def _make_config_loader(options: SlurmdOptions, config_cache: ConfiglessCache | None) -> Callable[[], Config]:
    """Return the function that loads the configuration at startup and on each SIGHUP.

    In configless mode, it refreshes the files from a controller each time.
    """
    local_conf = slurm_conf_path(options.slurm_conf)  # Resolve it before the daemon changes its directory.

    def read_config() -> Config:
        """Load slurm.conf, from a controller in configless mode, and determine this node's name.

        Raises ConfigError, DaemonError or OSError.
        """
        if config_cache is not None:
            slurm_conf = config_cache.refresh()
        else:
            slurm_conf = local_conf
            wait_for_file(SLURMD, slurm_conf)
        config = load_drop_in(slurm_conf, "SlurmdDebug", verbosity=options.verbosity, role=ConfigRole.NODE)
        # SlurmUser must exist. Otherwise the node would look healthy but reject all the controller's requests.
        DaemonUser(config.slurm_user, "SlurmUser")
        if config_cache is not None:
            config_cache.update_controllers(config)
        overrides = {
            "slurmd.node_name": resolve_node_name(
                config, _short_hostname(), options.node_name, is_dynamic=options.is_dynamic
            )
        }
        if config.slurmd_spool_dir is None:
            overrides["slurmd.spool_dir"] = DEFAULT_SPOOL_DIR
        config = load_drop_in(
            slurm_conf, "SlurmdDebug", verbosity=options.verbosity, overrides=overrides, role=ConfigRole.NODE
        )
        return structs.replace(config, **dict.fromkeys(options.parameters, True))

    return read_config


def _reload_config(read_config: Callable[[], Config]) -> Config:
    """Call `read_config`, converting DaemonError to ConfigError because the daemon is already running."""
    try:
        return read_config()
    except DaemonError as error:
        raise ConfigError(str(error), file=SLURMD) from error


def _set_up_logging(options: SlurmdOptions, config: Config) -> logs.LogFile | None:
    """Start logging and return the log file, or None when logging to syslog."""
    path = options.log_file or log_path(config, "SlurmdLogFile", config.slurmd.node_name, _short_hostname())
    log_file = logs.LogFile(_ensure_directory(path.parent) / path.name) if path is not None else None
    sink: logs.LogSink = log_file or logs.Syslog(SLURMD)
    logs.start_logging(config.log_level, sink, also_stderr=options.foreground)
    return log_file


def _ensure_directory(directory: Path) -> Path:
    """Create `directory` and its missing parents, and return it."""
    os.close(trusted_paths.make_directory(directory))
    return directory


def _short_hostname() -> str:
    return socket.gethostname().partition(".")[0]
