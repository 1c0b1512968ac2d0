"""`flurmd`: the command that runs the node daemon.

The daemon's code is imported only after signals are deferred, so that an early reload signal cannot kill the process.
"""

import functools
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from flurm.cli.daemons import early_signals
from flurm.cli.daemons.startup_imports import importing_daemon_code
from flurm.util.gc_tuning import tune_gc
from flurm.util.os_errors import format_os_error
from flurm.util.output_errors import run_and_flush
from flurm.util.signal_reset import reset_inherited_signals
from flurm.util.utf8 import ensure_utf8_mode

if TYPE_CHECKING:
    from flurm.cli.daemons.logs import LogFile
    from flurm.config import Config
    from flurm.controller.join.tokens import JoinClaims

EXIT_FAILED, EXIT_SPOOL_LOCKED = 1, 2
_LEVELS = ("debug", "info", "warning", "error")


class _FlurmdCommand(click.Command):
    """A click command that handles errors in writing its output."""

    def main(self, *args: Any, **kwargs: Any) -> Any:
        """Run the command and exit. Unlike click, report a failure to write the help text."""
        sys.exit(run_and_flush(functools.partial(super().main, *args, **kwargs)))


@click.command(cls=_FlurmdCommand, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("-f", "--config", "config_path", type=click.Path(dir_okay=False), help="Configuration file (flurm.toml).")
@click.option("-D", "--foreground", is_flag=True, help="Stay in the foreground and log to standard error.")
@click.option("-N", "--node-name", help="Name of this node (default: the host name).")
@click.option(
    "--controller", "controllers", multiple=True, metavar="HOST:PORT", help="Address of a controller. May be repeated."
)
@click.option("--port", type=click.IntRange(1, 65535), help="Port to listen on (default: 6818).")
@click.option("--bind", default="", metavar="ADDRESS", help="Address to listen on (default: all).")
@click.option(
    "--spool-dir", type=click.Path(file_okay=False), help="Directory for the scripts and state of this node's jobs."
)
@click.option("--munge-key", type=click.Path(dir_okay=False), help="Path of the cluster's MUNGE key.")
@click.option("--cpus", type=click.IntRange(1), help="Number of CPUs to register (default: detected).")
@click.option("--memory", type=click.IntRange(1), metavar="MIB", help="Memory to register, in MiB (default: detected).")
@click.option("--log-file", type=click.Path(dir_okay=False), help="Log to this file.")
@click.option("--log-level", type=click.Choice(_LEVELS), help="Minimum level of log messages (default: info).")
@click.option(
    "-Z",
    "--dynamic",
    is_flag=True,
    help="Register as a dynamic node, which needs no entry in the cluster's configuration.",
)
@click.option(
    "--token",
    metavar="TOKEN|FILE",
    help="Join with a token from `flurm nodes token create`, which provides the controller addresses and access "
    "to the cluster key. Implies -Z.",
)
@click.option(
    "--conf",
    default="",
    metavar="LINE",
    help="Definition of a dynamic node in slurm.conf syntax, e.g. 'Feature=x Weight=7'. Any node can set Topology.",
)
@click.option(
    "--replace", is_flag=True, help="Stop the flurmd that uses the same spool directory and take over its jobs."
)
def main(
    config_path: str | None,
    foreground: bool,
    bind: str,
    log_file: str | None,
    replace: bool,
    dynamic: bool,
    conf: str,
    token: str | None,
    **options: Any,
) -> None:
    """Run this host as a compute node of a FLURM or Slurm cluster.

    SIGTERM stops the daemon and leaves its jobs running; the next flurmd that uses the same spool directory takes them
    over. SIGHUP reloads the configuration. SIGUSR2 reopens the log file after log rotation.

    \b
    Examples:
      flurmd --config /etc/flurm/flurm.toml
      flurmd --token token.txt --conf 'Feature=cloud'
    """
    ensure_utf8_mode()
    reset_inherited_signals()
    early_signals.defer_signals()
    tune_gc()
    with importing_daemon_code():
        from flurm.app.flurmd import NodeDaemon
        from flurm.app.login_daemon import LoginDaemon
        from flurm.cli.daemons import logs
        from flurm.cli.daemons.daemon import detach, noop_notifier, set_safe_umask
        from flurm.cli.daemons.serving import serve_login_host, serve_node
        from flurm.config import ConfigError, find_config_file
        from flurm.node.daemon_startup import LOG_FILE, SpoolLockedError
        from flurm.otp import OtpError
        from flurm.upgrade import handover
        from flurm.util import systemd

    systemd.claim_environment()
    handover.record_invocation("flurmd", *sys.argv[1:])
    set_safe_umask()
    dynamic = dynamic or token is not None
    _validate_conf_option(conf, dynamic)
    notify_parent: Callable[..., None] = noop_notifier
    try:
        read_config = _make_config_loader(config_path or find_config_file(), _option_overrides(options), token)
        config = read_config()
        if not foreground:
            log_file = log_file or str(Path(config.log_dir) / LOG_FILE)
            notify_parent = noop_notifier if handover.received else detach()
        streams = _open_log(log_file, config)
        logs.start_logging(config.log_level, streams)
        notify_ready = systemd.notify_ready if foreground else notify_parent
        if config.host_role == "login":
            serve_login_host(LoginDaemon(config, replace=replace), streams, notify_ready)
            return
        daemon = NodeDaemon(
            read_config,
            bind=bind,
            log_file=log_file,
            replace=replace,
            joins_with=conf if dynamic else None,
            node_conf=conf,
        )
        status = serve_node(daemon, streams, notify_ready)
        if daemon.is_promoted:
            from flurm.cli.daemons.role_change import become_controller

            become_controller(config)
        sys.exit(status)
    except SpoolLockedError as lock_error:
        click.echo(f"flurmd: {lock_error}", err=True)
        notify_parent(EXIT_SPOOL_LOCKED)
        sys.exit(EXIT_SPOOL_LOCKED)
    except OSError as error:
        click.echo(f"flurmd: {format_os_error(error)}", err=True)
        sys.exit(EXIT_FAILED)
    except (ConfigError, OtpError) as error:
        click.echo(f"flurmd: {error}", err=True)
        sys.exit(EXIT_FAILED)


def _validate_conf_option(conf: str, is_dynamic: bool) -> None:
    """Raise UsageError if --conf is invalid or sets more than Topology for a node that is not dynamic."""
    from flurm.config import ConfigError
    from flurm.config.dynamic_node import parse_dynamic_node

    try:
        if parse_dynamic_node(conf).keys - {"Topology"} and not is_dynamic:
            raise click.UsageError("--conf needs -Z or --token, unless it sets only Topology")
    except ConfigError as error:
        raise click.UsageError(str(error)) from error


def _make_config_loader(
    path: str | Path | None, overrides: dict[str, object], token: str | None
) -> Callable[[], Config]:
    """Return the function that loads the configuration at startup and on each SIGHUP.

    With a token, first join the cluster, which can raise the errors of `_join_cluster`.
    """
    from flurm.config.load import ConfigFile
    from flurm.config.roles import ConfigRole

    is_bare = path is None and token is None and "slurmd.controllers" not in overrides
    if is_bare and (configless_loader := _make_configless_loader(overrides)):
        return configless_loader
    file = ConfigFile(path)
    claims = None if token is None else _join_cluster(token, path, overrides)

    def read_config() -> Config:
        """Load the node daemon's configuration with the command-line and join token overrides."""
        config = file.load(overrides=overrides, role=ConfigRole.NODE)
        return (
            config
            if claims is None
            else file.load(overrides=overrides | _token_overrides(claims, config), role=ConfigRole.NODE)
        )

    return read_config


def _make_configless_loader(overrides: dict[str, object]) -> Callable[[], Config] | None:
    """Return a loader for the files of the controllers in DNS, or None without a record or with a local cluster."""
    from flurm.cli.daemons.configless import CONFIGLESS_DIR, ConfiglessCache, find_servers
    from flurm.cli.daemons.daemon import DaemonError
    from flurm.config import ConfigError, load
    from flurm.config.discovery import CLIENT_CONF
    from flurm.config.roles import ConfigRole

    defaults = load(None, overrides=overrides, role=ConfigRole.NODE)
    if Path(defaults.state_dir, CLIENT_CONF).exists() or (servers := find_servers()) is None:
        return None
    directory = Path(f"{defaults.state_dir}-configless") if os.geteuid() else CONFIGLESS_DIR
    cache = ConfiglessCache(servers, directory, defaults.munge_key)

    def read_config() -> Config:
        """Fetch and load the cluster's slurm.conf."""
        try:
            config = load(None, overrides=overrides | {"slurm_conf": str(cache.refresh())}, role=ConfigRole.NODE)
        except DaemonError as error:
            raise ConfigError(str(error), file="DNS SRV") from error
        cache.update_controllers(config)
        return config

    return read_config


def _token_overrides(claims: JoinClaims, config: Config) -> dict[str, object]:
    """Return the join token's controller addresses and SlurmUser, unless `config` sets them."""
    overrides: dict[str, object] = {}
    if not (config.controllers or config.slurmd.controllers):
        overrides["slurmd.controllers"] = list(claims.controllers)
    if claims.controller_uid and config.slurm_user == "root":
        overrides["slurm_user"] = str(claims.controller_uid)
    return overrides


def _join_cluster(token: str, path: str | Path | None, overrides: dict[str, object]) -> JoinClaims:
    """Fetch the cluster key if it is missing, and return the join token's claims.

    The paths of the key and the MUNGE socket are added to `overrides`. The process exits if the token is invalid or no
    controller accepts it. Raises ConfigError or OSError.
    """
    from flurm.cli.cluster.hosts import token_node
    from flurm.cli.cluster.hosts.token_input import (
        InvalidJoinTokenError,
        JoinError,
        ensure_key,
        hide_argument,
        load_token,
    )
    from flurm.config import ConfigError, load
    from flurm.config.roles import ConfigRole
    from flurm.storage.errors import StorageError
    from flurm.upgrade import handover

    try:
        claims, text = load_token(token)
        handover.append_arguments("--token", text.strip())  # The token's file may be gone before an upgrade.
        hide_argument(text)
        config = load(path, overrides=overrides, role=ConfigRole.NODE)
        key = overrides.setdefault("munge_key", config.munge_key or f"{config.state_dir}/munge.key")
        if ensure_key(claims, text, Path(str(key)), config.slurmd.node_name, _print_notice):
            _print_notice(f"joined cluster {claims.cluster}; its key is in {key}")
    except (InvalidJoinTokenError, JoinError) as error:
        _print_notice(str(error))
        sys.exit(EXIT_FAILED)
    if token_node.has_only_token(config):
        _print_notice(f"{token_node.LIMITATION}; to change that, {token_node.ADVICE}")
        settings = overrides | _token_overrides(claims, config)
        try:
            config = load(path, overrides=settings, role=ConfigRole.NODE)
            overrides["munge_socket"] = token_node.configure_clients(config, claims, settings)
        except (ConfigError, OSError, StorageError) as error:
            _print_notice(f"cannot configure client commands, so srun will not work inside jobs: {error}")
    return claims


def _print_notice(text: str) -> None:
    """Print `text` to stderr with the prefix "flurmd: "."""
    click.echo(f"flurmd: {text}", err=True)


def _option_overrides(options: dict[str, Any]) -> dict[str, object]:
    """Convert command-line options to configuration overrides."""
    keys = {
        "node_name": "slurmd.node_name",
        "port": "slurmd.slurmd_port",
        "spool_dir": "slurmd.spool_dir",
        "munge_key": "munge_key",
        "log_level": "log_level",
        "cpus": "slurmd.cpus",
        "memory": "slurmd.memory",
    }
    overrides: dict[str, object] = {key: options[name] for name, key in keys.items() if options[name] is not None}
    for key in ("slurmd.spool_dir", "munge_key"):  # Relative to the working directory, not the config file.
        if key in overrides:
            overrides[key] = str(Path(str(overrides[key])).absolute())
    overrides["embedded_node"] = False  # This process is not a controller, whatever the file says.
    if options["controllers"]:
        overrides["slurmd.controllers"] = list(options["controllers"])
    return overrides


def _open_log(path: str | None, config: Config) -> LogFile | None:
    """Redirect stdout and stderr to the file at `path`, and return that log.

    Without a path, leave the streams alone. Return the default log if they already point to it, or else None.
    """
    from flurm.cli.daemons import logs
    from flurm.node.daemon_startup import LOG_FILE

    if path is None:
        return logs.StdioLogFile.from_stderr(Path(config.log_dir) / LOG_FILE, config)
    streams = logs.StdioLogFile(Path(path), config)
    streams.reopen()
    return streams


if __name__ == "__main__":
    main()
