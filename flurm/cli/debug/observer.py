"""`flurm observer`: monitor the running controller in a terminal UI."""

import sys
from pathlib import Path

import click

from flurm.cli.common import SECONDS, control_request, read_config
from flurm.cli.group import config_option
from flurm.util.optional_deps import missing_extra_message


@click.command(name="observer")
@config_option
@click.option("--interval", type=SECONDS, default=1.0, show_default=True, help="Refresh interval, in seconds.")
def command(config_path: Path | None, interval: float) -> None:
    """Monitor jobs, nodes and the controller's internal processes in a terminal UI.

    Press 1 to 5 to switch tabs, the arrow keys to select a row, c to cancel a job, Enter to inspect a process, Escape
    to go back and q to quit. Run this command on a controller host as root or as the controller's user.

    \b
    Example:
      flurm observer --interval 2
    """
    try:
        from flurm.observer.application import ObserverApplication
    except ImportError as error:
        raise click.ClickException(missing_extra_message("the observer", "observer")) from error
    config = read_config(config_path)
    control_request(config, "/api/status")
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise click.ClickException(
            "the observer needs a terminal; use `flurm squeue` or `flurm tree` for plain text output"
        )
    ObserverApplication(config, interval).run()
