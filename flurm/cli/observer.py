"""`flurm observer`: the running controller in a terminal application."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from flurm.cli.common import SECONDS, ask, read_config
from flurm.cli.main import config_option
from flurm.extras import lacking


@click.command(name="observer")
@config_option
@click.option("--interval", type=SECONDS, default=1.0, show_default=True, help="Seconds between two looks.")
def command(config_path: Path | None, interval: float) -> None:
    """Watch jobs, the tree, single processes, nodes and the load, live.

    1 to 5 turn the pages, the arrow keys move, c cancels a job, Enter opens a process, Escape goes back, q leaves.
    """
    try:
        from flurm.observer.application import ObserverApplication
    except ImportError as error:
        raise click.ClickException(lacking("the observer", "observer")) from error
    config = read_config(config_path)
    ask(config, "/api/status")
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise click.ClickException("the observer needs a terminal; `flurm squeue` and `flurm tree` print")
    ObserverApplication(config, interval).run()
