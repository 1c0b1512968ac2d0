"""`flurm logout`: end a login that `flurm login URL` has stored."""

import click

from flurm.cli import job_commands, remote_login
from flurm.client.connection import client_for_login
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.login_selection import selected_login
from flurm.client.remote import store


@click.command("logout")
@click.option("--force", is_flag=True, help="Delete the login even if the cluster cannot revoke its credential.")
@click.argument("name", required=False)
def command(force: bool, name: str | None) -> None:
    """Revoke this computer's credential for a cluster, and delete it.

    NAME is a cluster of `flurm remote list`. The default is the one in use. Your jobs keep running.

    \b
    Example:
      flurm logout
    """
    if (name := name or selected_login()) not in store.list_names():
        raise click.ClickException(f"you are not logged in to {name or 'another cluster'}; see `flurm remote list`")
    assert name is not None
    try:
        login = store.load(name)
        remote_login.revoke_login(client_for_login(login), login)
    except (RpcError, CommandError, NotConfiguredError) as error:
        reason = getattr(error, "message", None) or str(error)
        if not force and getattr(error.__cause__, "status", None) != 401:
            raise click.ClickException(
                f"{reason}\nThe credential was not revoked; --force deletes it anyway."
            ) from error
        job_commands.print_notice(f"the credential was not revoked now: {reason}")
    try:
        store.delete(name)
    except OSError as error:
        raise click.ClickException(f"cannot delete {error.filename}: {error.strerror}") from error
    click.echo(f"Logged out of {name}.")
