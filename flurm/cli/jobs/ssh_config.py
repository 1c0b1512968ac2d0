"""`flurm ssh-config`: print or install the settings with which ssh reaches jobs."""

import re
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.tunnels import openssh, ssh_config_files, targets


@click.command("ssh-config")
@config_option
@click.option(
    "--domain",
    default=openssh.DOMAIN,
    show_default=True,
    metavar="NAME",
    help="The end of the host names. Use a different one for each cluster.",
)
@click.option("--install", is_flag=True, help="Write the settings to ~/.ssh/flurm, and include them in ~/.ssh/config.")
def command(config_path: Path | None, domain: str, install: bool) -> None:
    """Print or install the settings with which ssh, scp, rsync and VS Code reach your jobs.

    Job 12 is then the host 12.flurm, and your latest `flurm dev` job is dev.flurm. Relative paths start in the job's
    working directory.

    \b
    Examples:
      flurm ssh-config --install
      rsync -a data/ dev.flurm:data/
    """
    if not re.fullmatch("[a-z0-9][a-z0-9-]{0,62}", domain):
        raise click.BadParameter("expected lower-case letters, digits and hyphens", param_hint="--domain")
    with job_commands.connect(config_path) as controller:
        openssh.load_public_key()
        entry = f"Host {targets.DEV_NAME}.{domain} *.{domain}\n"  # VS Code lists only names without a wildcard.
        entry += "".join(f"    {name} {value}\n" for name, value in openssh.client_options(controller).items())
        if install:
            ssh_config_files.install(ssh_config_files.user_config(), domain, entry)
            click.echo(f"Your jobs are now SSH hosts, such as {targets.DEV_NAME}.{domain} and 12.{domain}.")
        else:
            click.echo(f"\n{entry}", nl=False)  # The first line may end the last one of a file.
            ssh_config_files.protect_if_redirected(1)
