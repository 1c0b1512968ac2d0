"""`flurm foreground`: run the controller in the foreground until a signal stops it."""

import contextlib
import os
import signal
import sys
from pathlib import Path

import click
import structlog

from flurm.app import controller_priority
from flurm.cli.common import CONTROLLER_LOG, STARTING_FD_VARIABLE, read_config, refuse_root_on_slurm_users_state
from flurm.cli.daemons import logs, serving
from flurm.cli.daemons.daemon import install_signal_handlers, set_safe_umask
from flurm.cli.daemons.startup_imports import importing_daemon_code
from flurm.cli.group import config_option
from flurm.config import ConfigError, find_config_file, load
from flurm.config.directories import has_controller_state, is_spare
from flurm.config.load import ConfigFile
from flurm.storage.errors import StorageError
from flurm.storage.lock import startup_marker
from flurm.util import systemd
from flurm.util.gc_tuning import tune_controller_gc
from flurm.util.log_levels import LEVEL_NAMES

log = structlog.get_logger(__name__)


@click.command(name="foreground")
@config_option
@click.option(
    "--log-level",
    type=click.Choice(LEVEL_NAMES, case_sensitive=False),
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
    set_safe_umask()
    systemd.claim_environment()
    config = read_config(config_path, to_start=True)
    refuse_root_on_slurm_users_state(config)
    if is_spare(config.state_dir):
        from flurm.cli.daemons.role_change import become_spare

        become_spare(config)
    if config.is_automatic_host:
        controller_priority.protect()
    # The daemon of a spare has started this one, or the state was lost.
    is_new_member = config.is_automatic_host and not (config.raft_bootstrap or has_controller_state(config))
    inherited_fd = os.environ.pop(STARTING_FD_VARIABLE, "")
    startup_lock = click.get_current_context().with_resource(contextlib.ExitStack())
    startup_lock.enter_context(
        startup_marker(Path(config.state_dir), int(inherited_fd) if inherited_fd.isdecimal() else None)
    )
    # These imports are slow. Take the startup lock first so that `flurm stop` can see the start in progress.
    with importing_daemon_code():
        from flurm.app import client_conf, spare_host
        from flurm.app.application import Application
        from flurm.app.embedded_node import machine_with_previous_name
        from flurm.app.managed_host import seed_defaults
        from flurm.app.startup import StartupError, make_directories
        from flurm.cli.daemons import role_change
        from flurm.otp import StartError
        from flurm.upgrade import handover

    log_file = logs.StdioLogFile.from_stderr(Path(config.log_dir) / CONTROLLER_LOG, config)
    logs.start_logging(log_level or config.log_level, log_file)
    install_signal_handlers({signal.SIGUSR2: lambda: logs.reopen(log_file)})
    path = config_path or find_config_file()
    options = {"--config": config_path, "--log-level": log_level}
    handover.record_invocation("foreground", *(f"{name}={value}" for name, value in options.items() if value))
    try:
        make_directories(config)
        config = load(path) if seed_defaults(config) else config
    except (StartupError, StorageError) as error:
        raise click.ClickException(str(error)) from error
    if machine := machine_with_previous_name(config):
        log.info(
            "host name changed; the local node keeps its old name until the controller starts with no jobs on that "
            "node",
            node=machine.hostname,
        )
        config = load(path, machine=machine)
    file = ConfigFile(path)
    application = Application(config, path, read_config=lambda: file.load(machine=machine))
    tune_controller_gc(application.count_jobs)
    try:
        serving.start_controller(application, log_file)
    except (StorageError, StartupError, ConfigError, StartError) as error:
        if is_new_member:
            log.error("cannot start a controller on this host; continuing as a compute node", reason=str(error))
            spare_host.mark_spare(config.state_dir, str(error))
            role_change.demote(config)
        raise click.ClickException(str(error)) from error
    startup_lock.close()
    name, address = config.cluster_name, serving.format_listen_address(application)
    if awaited := serving.log_readiness(application, state_dir=config.state_dir):
        message = f"FLURM is up on {address} but is not serving cluster {name} yet; it needs {awaited}"
    else:
        message = f"FLURM serves cluster {name} on {address}"
    with contextlib.suppress(OSError):  # A full log disk must not stop the controller.
        click.echo(message, err=True)
    client_conf.link(config)
    systemd.notify_ready()
    reason = application.wait()
    application.restart_if_due()
    log.info("controller is stopping", reason=reason)
    client_conf.unlink(config)
    application.stop()
    if application.is_demoted:
        role_change.demote(config)
    if application.failure is not None:
        raise click.ClickException(application.failure)
    if application.has_failed:
        sys.exit(1)
