"""`flurm drain`: stop accepting new jobs on the whole cluster."""

from pathlib import Path

import click

from flurm.cli.common import read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin


@click.command(name="drain")
@config_option
@click.option(
    "--reason", default="drained", show_default=True, help="Reason for draining the cluster, shown by `flurm status`."
)
def command(config_path: Path | None, reason: str) -> None:
    """Stop accepting new jobs on the whole cluster.

    Jobs that are already pending or running are not affected. Undo this with `flurm resume`. To drain a single node,
    use `flurm scontrol update`.

    \b
    Example:
      flurm drain --reason "storage maintenance"
    """
    ask_and_print(read_config(config_path), admin.Drain(reason))
