"""`flurm resume`: accept new jobs again after `flurm drain`, or return nodes to service."""

from pathlib import Path

import click

from flurm.cli.common import read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin


@click.command(name="resume")
@config_option
@click.argument("nodes", required=False)
def command(config_path: Path | None, nodes: str | None) -> None:
    """Accept new jobs again, or return nodes to service.

    Without NODES, undo `flurm drain`. With NODES, resume those nodes and clear quarantine's evidence against them, like
    `scontrol update State=RESUME`.

    \b
    Examples:
      flurm resume
      flurm resume node01
    """
    if nodes is None:
        ask_and_print(read_config(config_path), admin.Resume())
        return
    from flurm.cli.job_commands import connect
    from flurm.client import pauses

    with connect(config_path) as controller:
        pauses.resume(nodes, controller)
