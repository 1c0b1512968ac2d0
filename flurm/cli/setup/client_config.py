"""`flurm client-config`: print a slurm.conf that lets Slurm's clients or slurmd reach this cluster."""

from pathlib import Path

import click

from flurm.cli.common import read_config
from flurm.cli.group import config_option
from flurm.config import render_slurm_conf
from flurm.config.discovery import other_cluster_slurm_conf


@click.command(name="client-config")
@config_option
@click.option(
    "--slurmd",
    "for_slurmd",
    is_flag=True,
    help="Print the configuration for Slurm's slurmd instead of its client commands.",
)
def command(config_path: Path | None, for_slurmd: bool) -> None:
    """Print a slurm.conf with which Slurm's client commands can reach this cluster.

    \b
    Examples:
      flurm client-config > slurm.conf
      SLURM_CONF=$PWD/slurm.conf sbatch --wrap hostname
    """
    config = read_config(config_path)
    if site_conf := other_cluster_slurm_conf(config):
        click.echo(
            "flurm: this output describes the cluster that `flurm start` would create here, not the cluster in "
            f"{site_conf}",
            err=True,
        )
    click.echo(render_slurm_conf(config, for_client=not for_slurmd), nl=False)
