"""`flurm foreground`: the controller in this terminal, until a signal ends it."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path

import click
import structlog

from flurm.cli.common import CONTROLLER_LOG, STARTING_FD, read_config, refuse_root_on_slurm_users_state
from flurm.cli.daemons import logs, serving
from flurm.cli.daemons.daemon import keep_files_from_others, on_signals, stay, told_to_systemd
from flurm.cli.main import config_option
from flurm.collector import hide_tables
from flurm.config import ConfigError, find_file, load
from flurm.config.load import ConfigFile
from flurm.log_levels import NAMES
from flurm.storage.errors import StorageError
from flurm.storage.lock import starting

log = structlog.get_logger(__name__)


@click.command(name="foreground")
@config_option
@click.option(
    "--log-level",
    type=click.Choice(NAMES, case_sensitive=False),
    help="Minimum level of log messages (default: log_level from the configuration).",
)
def command(config_path: Path | None, log_level: str | None) -> None:
    """Run the controller in the foreground.

    SIGTERM and SIGINT stop the controller; running jobs continue. SIGHUP reloads the configuration. SIGUSR2 reopens the
    log file after log rotation.

    \b
    Example:
      flurm foreground --log-level debug
    """
    keep_files_from_others()
    started = told_to_systemd() if os.environ.get("NOTIFY_SOCKET") else stay
    config = read_config(config_path, to_start=True)
    refuse_root_on_slurm_users_state(config)
    inherited = os.environ.pop(STARTING_FD, "")
    mark = click.get_current_context().with_resource(contextlib.ExitStack())
    mark.enter_context(starting(Path(config.state_dir), int(inherited) if inherited.isdecimal() else None))
    # These take long to load, in which time `flurm stop` would know of no start.
    from flurm import client_conf
    from flurm.application import Application, StartFailed
    from flurm.embedded_node import machine_as_before
    from flurm.otp import StartError

    log_file = logs.Streams.at(Path(config.log_dir) / CONTROLLER_LOG, config)
    logs.begin(log_level or config.log_level, log_file)
    on_signals({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    hide_tables()
    named = config_path or find_file()
    if machine := machine_as_before(config):
        log.info(
            "host name changed; the local node keeps its old name until the controller starts with no jobs on that "
            "node",
            node=machine.hostname,
        )
        config = load(named, machine=machine)
    file = ConfigFile(named)
    application = Application(config, named, read_config=lambda: file.load(machine=machine))
    try:
        serving.start_controller(application, log_file)
    except (StorageError, StartFailed, ConfigError, StartError) as error:
        raise click.ClickException(str(error)) from error
    mark.close()
    name, address = config.cluster_name, serving.address_of(application)
    if awaited := serving.announce(application, state_dir=config.state_dir):
        said = f"FLURM is up on {address} but is not serving cluster {name} yet; it needs {awaited}"
    else:
        said = f"FLURM serves cluster {name} on {address}"
    with contextlib.suppress(OSError):  # a full disk under the log is no reason to end
        click.echo(said, err=True)
    client_conf.link(config)
    started()
    reason = application.wait()
    log.info("controller is stopping", reason=reason)
    client_conf.unlink(config)
    application.stop()
    if application.failure is not None:
        raise click.ClickException(application.failure)
    if application.has_failed:
        sys.exit(1)
