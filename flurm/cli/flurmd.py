"""`flurmd`: the node daemon's command. The daemon's code is loaded only once no reload can end the program."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from flurm.cli.daemons import early_signals
from flurm.collector import spare_the_collector
from flurm.inherited import hear_signals
from flurm.os_errors import told
from flurm.streams import to_the_end
from flurm.utf8 import speak_utf8

if TYPE_CHECKING:
    from actors.net.joining.tokens import Claims
    from flurm.cli.daemons.logs import LogFile
    from flurm.config import Config

FAILED, HELD = 1, 2
_LEVELS = ("debug", "info", "warning", "error")


class _Command(click.Command):
    def main(self, *args: Any, **kwargs: Any) -> Any:
        """As click's, which has no words for help that cannot be written."""
        sys.exit(to_the_end(functools.partial(super().main, *args, **kwargs)))


@click.command(cls=_Command, context_settings={"help_option_names": ["-h", "--help"]})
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
    help="Definition of a dynamic node in slurm.conf syntax, e.g. 'Feature=x Weight=7'.",
)
@click.option(
    "--replace", is_flag=True, help="Stop the flurmd that uses the same spool directory and take over its jobs."
)
def main(
    config_path: str | None, foreground: bool, bind: str, log_file: str | None, replace: bool,
    dynamic: bool, conf: str, token: str | None,
    **given: Any,
) -> None:  # fmt: skip
    """Run this host as a compute node of a FLURM or Slurm cluster.

    SIGTERM stops the daemon and leaves its jobs running; the next flurmd that uses the same spool directory takes them
    over. SIGHUP reloads the configuration. SIGUSR2 reopens the log file after log rotation.

    \b
    Examples:
      flurmd --config /etc/flurm/flurm.toml
      flurmd --token token.txt --conf 'Feature=cloud'
    """
    speak_utf8()
    hear_signals()
    early_signals.put_off()
    spare_the_collector()
    from actors.node_daemon.application import NodeDaemon
    from flurm.cli.daemons import logs
    from flurm.cli.daemons.daemon import detach, keep_files_from_others, stay
    from flurm.cli.daemons.serving import serve_node
    from flurm.cli.join import BadToken, JoinFailed
    from flurm.config import ConfigError, find_file
    from flurm.node.daemon import LOG, SpoolHeldError
    from flurm.otp import OtpError

    keep_files_from_others()
    dynamic = dynamic or token is not None
    _check_node_line(conf, dynamic)
    let_caller_go: Callable[..., None] = stay
    try:
        read_config = _reader(config_path or find_file(), _overrides(given), token)
        config = read_config()
        if not foreground:
            log_file = log_file or str(Path(config.log_dir) / LOG)
            let_caller_go = detach()
        streams = _log_to(log_file, config)
        logs.begin(config.log_level, streams)
        daemon = NodeDaemon(
            read_config, bind=bind, log_file=log_file, replace=replace, joins_with=conf if dynamic else None
        )
        sys.exit(serve_node(daemon, streams, let_caller_go))
    except SpoolHeldError as held:
        click.echo(f"flurmd: {held}", err=True)
        let_caller_go(HELD)
        sys.exit(HELD)
    except OSError as error:
        click.echo(f"flurmd: {told(error)}", err=True)
        sys.exit(FAILED)
    except (ConfigError, OtpError, BadToken, JoinFailed) as error:
        click.echo(f"flurmd: {error}", err=True)
        sys.exit(FAILED)


def _check_node_line(conf: str, is_dynamic: bool) -> None:
    """Raises UsageError for a --conf that is no good."""
    from flurm.config import ConfigError
    from flurm.config.dynamic_node import dynamic_node

    if conf and not is_dynamic:
        raise click.UsageError("--conf defines a dynamic node, so it needs -Z or --token")
    try:
        dynamic_node(conf)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error


def _reader(path: str | Path | None, overrides: dict[str, object], token: str | None) -> Callable[[], Config]:
    """How the configuration is read, now and at every SIGHUP. With a token the node joins first. Raises as `_join`."""
    from flurm.config.load import ConfigFile
    from flurm.config.roles import Role

    file = ConfigFile(path)
    claims = None if token is None else _join(token, path, overrides)

    def read_config() -> Config:
        config = file.load(overrides=overrides, role=Role.NODE)
        return config if claims is None else file.load(overrides=overrides | _of_token(claims, config), role=Role.NODE)

    return read_config


def _of_token(claims: Claims, config: Config) -> dict[str, object]:
    """Where the controllers are and as whom they give orders, unless the configuration names others."""
    keys: dict[str, object] = {}
    if not (config.controllers or config.slurmd.controllers):
        keys["slurmd.controllers"] = list(claims.controllers)
    if claims.controller_uid and config.slurm_user == "root":
        keys["slurm_user"] = str(claims.controller_uid)
    return keys


def _join(token: str, path: str | Path | None, overrides: dict[str, object]) -> Claims:
    """Have the cluster's key and use it where nothing else is said. Raises BadToken, JoinFailed, ConfigError,
    OSError."""
    from flurm.cli.join import claims_of, ensure_key, hide_argument
    from flurm.config import load
    from flurm.config.roles import Role

    claims, text = claims_of(token)
    hide_argument(text)
    config = load(path, overrides=overrides, role=Role.NODE)
    key = overrides.setdefault("munge_key", config.munge_key or f"{config.state_dir}/munge.key")
    if ensure_key(claims, text, Path(str(key)), config.slurmd.node_name, _say):
        _say(f"joined cluster {claims.cluster}; its key is in {key}")
    return claims


def _say(text: str) -> None:
    click.echo(f"flurmd: {text}", err=True)


def _overrides(given: dict[str, Any]) -> dict[str, object]:
    """The command line as keys of the configuration."""
    keys = {
        "node_name": "slurmd.node_name",
        "port": "slurmd.slurmd_port",
        "spool_dir": "slurmd.spool_dir",
        "munge_key": "munge_key",
        "log_level": "log_level",
        "cpus": "slurmd.cpus",
        "memory": "slurmd.memory",
    }
    overrides: dict[str, object] = {key: given[name] for name, key in keys.items() if given[name] is not None}
    for key in ("slurmd.spool_dir", "munge_key"):  # as typed here, not beside the configuration file
        if key in overrides:
            overrides[key] = str(Path(str(overrides[key])).absolute())
    overrides["embedded_node"] = False  # this is no controller, whatever else is in the file
    if given["controllers"]:
        overrides["slurmd.controllers"] = list(given["controllers"])
    return overrides


def _log_to(path: str | None, config: Config) -> LogFile | None:
    """Have all that this process prints appended to the file at `path`.

    Without one it goes where whoever has started this process has it go: to the usual log, or None.
    """
    from flurm.cli.daemons import logs
    from flurm.node.daemon import LOG

    if path is None:
        return logs.Streams.at(Path(config.log_dir) / LOG, config)
    streams = logs.Streams(Path(path), config)
    streams.reopen()
    return streams


if __name__ == "__main__":
    main()
