"""`flurm drain`: stop accepting new jobs on the whole cluster."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli.common import evaluate_and_print, read_config
from flurm.cli.group import config_option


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
    evaluate_and_print(read_config(config_path), f"drain({reason!r})", False)
