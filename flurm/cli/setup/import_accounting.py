"""`flurm import --accounting`: copy slurmdbd's database to the one configured for flurmdbd."""

import json

import click

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history.database import Database
from flurm.accounting.importing.importer import import_slurmdbd
from flurm.cli.daemons.controller import CODE_PATHS
from flurm.cli.daemons.daemon import DaemonError, DaemonUser
from flurm.config import ConfigError
from flurm.config.drop_in import slurm_conf_path
from flurm.config.slurmdbd import SLURMDBD_CONF, load_slurmdbd_conf
from flurm.slurm.name_service import uid_of


def run(url: str, slurm_conf: str | None, *, dry_run: bool, as_json: bool) -> None:
    """Copy slurmdbd's database at `url` into flurmdbd's database and print a summary.

    The process first switches to SlurmUser, which will use the new database. Raises ClickException.
    """
    try:
        config = load_slurmdbd_conf(str(slurm_conf_path(slurm_conf).with_name(SLURMDBD_CONF.file))).config
        user = DaemonUser(config.slurm_user, "SlurmUser")
        user.check_can_become(CODE_PATHS)
        user.become()
        target = None if dry_run else Database(config.accounting_url or "", create=True)
        result = import_slurmdbd(url, target, uid_of, preserve_case=config.preserve_case_user)
    except (AccountingUnavailableError, ConfigError, DaemonError) as error:
        raise click.ClickException(str(error)) from error
    if as_json:
        click.echo(json.dumps(result._asdict(), indent=2))
        return
    click.echo(
        f"{'would import' if dry_run else 'imported'}: " + ", ".join(f"{n} {kind}" for kind, n in result.taken.items())
    )
    click.echo("not imported: " + (", ".join(f"{count} {kind}" for kind, count in result.left.items()) or "nothing"))
