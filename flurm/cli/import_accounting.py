"""`flurm import --accounting URL`: slurmdbd's database into the one that slurmdbd.conf names for flurmdbd."""

from __future__ import annotations

import json

import click

from flurm.accounting.errors import Away
from flurm.accounting.history.database import Database
from flurm.accounting.importing.taking_over import take_over
from flurm.bridge.users import uid_of
from flurm.cli.daemons.controller import CODE
from flurm.cli.daemons.daemon import DaemonError, User
from flurm.config import ConfigError
from flurm.config.drop_in import slurm_conf_path
from flurm.config.slurmdbd import SLURMDBD_CONF, load_slurmdbd_conf

__all__ = ["run"]


def run(url: str, slurm_conf: str | None, *, dry_run: bool, as_json: bool) -> None:
    """As SlurmUser, who is to use that database. Raises ClickException."""
    try:
        config = load_slurmdbd_conf(str(slurm_conf_path(slurm_conf).with_name(SLURMDBD_CONF.file))).config
        user = User(config.slurm_user, "SlurmUser")
        user.check(CODE)
        user.become()
        done = take_over(url, None if dry_run else Database(config.accounting_url or ""), uid_of)
    except (Away, ConfigError, DaemonError) as error:
        raise click.ClickException(str(error)) from error
    if as_json:
        click.echo(json.dumps(done._asdict(), indent=2))
        return
    click.echo(
        f"{'would import' if dry_run else 'imported'}: " + ", ".join(f"{n} {what}" for what, n in done.taken.items())
    )
    click.echo("not imported: " + (", ".join(f"{count} {what}" for what, count in done.left.items()) or "nothing"))
