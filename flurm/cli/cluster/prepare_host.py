"""`flurm prepare-host`: make or undo the changes that `flurm init` and `flurm join` make to a host."""

import os
from pathlib import Path

import click

from flurm.cli.cluster.hosts import files, preparation


@click.command(name="prepare-host")
@files.host_config_option
@click.option("--undo", is_flag=True, help="Undo the changes, and keep the daemon from making them again.")
def command(config_path: Path | None, undo: bool) -> None:
    """Make a host of the cluster ready for users' scripts.

    This puts sbatch, srun and the other commands on the PATH unless Slurm's are installed, keeps the names of the
    cluster's hosts in /etc/hosts, and stops logind from deleting the shared memory of jobs. `flurm init` and `flurm
    join` do the same, so you need it only on a host that joined with --no-host-changes or under FLURM 0.2.0. Run it as
    root.

    \b
    Example:
      flurm prepare-host
    """
    if os.geteuid() != 0:
        raise click.ClickException("run this command as root")
    with files.changing_host(config_path) as (_, config):
        if config.host_role is None:
            raise click.ClickException("this host is not part of a cluster; run `flurm init` or `flurm join` first")
        preparation.settle(config, is_enabled=not undo)
