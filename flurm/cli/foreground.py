"""`flurm foreground`: the controller in this terminal, until a signal ends it."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click
import structlog

from flurm.cli.common import CONTROLLER_LOG, read_config
from flurm.cli.daemons import logs
from flurm.cli.daemons.daemon import keep_files_from_others, on_signals, stay, told_to_systemd
from flurm.cli.main import config_option
from flurm.collector import hide_tables
from flurm.config import ConfigError, find_file
from flurm.config.records import bracketed
from flurm.console.log_levels import NAMES
from flurm.storage.errors import StorageError

if TYPE_CHECKING:
    from flurm.application import Application

log = structlog.get_logger(__name__)


@click.command(name="foreground")
@config_option
@click.option(
    "--log-level", type=click.Choice(NAMES, case_sensitive=False), help="Overrides log_level of the configuration."
)
def command(config_path: Path | None, log_level: str | None) -> None:
    """Run the controller in this terminal.

    SIGTERM and SIGINT end it, SIGHUP reads the configuration again, SIGUSR2 opens a log anew that was moved away.
    Running jobs go on when it ends.
    """
    from flurm import client_conf
    from flurm.application import Application, StartFailed
    from flurm.otp import StartError

    keep_files_from_others()
    started = told_to_systemd() if os.environ.get("NOTIFY_SOCKET") else stay
    config = read_config(config_path)
    log_file = logs.Streams.at(Path(config.log_dir) / CONTROLLER_LOG, config)
    logs.configure(log_level or config.log_level, log_file)
    on_signals({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    hide_tables()
    application = Application(config, config_path or find_file())
    try:
        application.start()
    except (StorageError, StartFailed, ConfigError, StartError) as error:
        raise click.ClickException(str(error)) from error
    on_signals(
        {
            signal.SIGTERM: lambda: application.request_stop("SIGTERM"),
            signal.SIGINT: lambda: application.request_stop("SIGINT"),
            signal.SIGHUP: application.reconfigure,
            signal.SIGUSR2: lambda: _reopen_logs(log_file, application),
        }
    )
    host, port = application.listener.address
    where = {"cluster": config.cluster_name, "address": f"{bracketed(host)}:{port}", "state_dir": config.state_dir}
    if awaited := application.await_service():
        log.info("no clients are served yet", waits_for=awaited, **where)
        said = f"FLURM is up on {bracketed(host)}:{port}, and waits for cluster {config.cluster_name}: {awaited}"
    else:
        log.info("serving", **where)
        said = f"FLURM serves cluster {config.cluster_name} on {bracketed(host)}:{port}"
    with contextlib.suppress(OSError):  # a full disk under the log is no reason to end
        click.echo(said, err=True)
    client_conf.link(config)
    started()
    reason = application.wait()
    log.info("stopping", reason=reason)
    client_conf.unlink(config)
    application.stop()
    if application.failure is not None:
        raise click.ClickException(application.failure)
    if reason.startswith("the root supervisor"):
        sys.exit(1)


def _reopen_logs(log_file: logs.LogFile | None, application: Application) -> None:
    """The controller's log and that of the node daemon which it has brought along."""
    logs.reopen(log_file)
    application.reopen_node_log()
