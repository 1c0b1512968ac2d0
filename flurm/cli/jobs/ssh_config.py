"""`flurm ssh-config`: print the settings with which ssh reaches jobs."""

from __future__ import annotations

import re
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.tunnels import openssh, targets


@click.command("ssh-config")
@config_option
@click.option(
    "--domain",
    default=openssh.DOMAIN,
    show_default=True,
    metavar="NAME",
    help="The end of the host names. Use a different one for each cluster.",
)
def command(config_path: Path | None, domain: str) -> None:
    """Print settings for ~/.ssh/config, with which ssh, scp, rsync and VS Code reach your jobs.

    Add them once. Job 12 is then the host 12.flurm, and your latest `flurm dev` job is dev.flurm. Relative paths start
    in the job's working directory. If the file sets User or ProxyCommand for `Host *`, put these settings before that.

    \b
    Examples:
      flurm ssh-config >> ~/.ssh/config
      rsync -a data/ dev.flurm:data/
    """
    if not re.fullmatch("[a-z0-9][a-z0-9-]{0,62}", domain):
        raise click.BadParameter("expected lower-case letters, digits and hyphens", param_hint="--domain")
    with job_commands.connect(config_path) as controller:
        openssh.load_public_key()
        options = openssh.client_options(controller)
    # The first line may end the last one of the file. VS Code lists only names without a wildcard.
    click.echo(f"\nHost {targets.DEV_NAME}.{domain} *.{domain}")
    for name, value in options.items():
        click.echo(f"    {name} {value}")
