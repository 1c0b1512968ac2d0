"""`flurm users`: add, remove and list the users of a joined cluster."""

import json
import sys
import time
from pathlib import Path

import click

from flurm.cli import job_commands, remote_login
from flurm.cli.common import read_config
from flurm.cli.control import ask
from flurm.cli.group import config_option
from flurm.config import Config
from flurm.util.terminal_text import align_columns, sanitize_text
from protocol import admin_requests as admin
from protocol.hostlist import fold

WAIT_S, POLL_INTERVAL_S = 15.0, 0.2
MAX_KEY_FILE_BYTES = 1 << 17


@click.group(name="users")
def command() -> None:
    """Manage the users of a joined cluster, who are known by name whatever their uids.

    \b
    Example:
      flurm users add carol --ssh-key carol.pub
    """


@command.command("add")
@config_option
@click.argument("name")
@click.option(
    "--ssh-key", "keys", multiple=True, metavar="KEY", help="An SSH public key, or a file of them, to install."
)
def add(config_path: Path | None, name: str, keys: tuple[str, ...]) -> None:
    """Create a user's account on every host, or adopt the one that a host has.

    A host that is off, or joins later, does so when it starts. New accounts have no password. If remote access is on,
    this prints the command with which the user logs in on a laptop.

    \b
    Example:
      flurm users add carol --ssh-key carol.pub
    """
    config, lines = read_config(config_path), [line for key in keys for line in _read_keys(key)]
    revision = ask(config, admin.ListUsers())["revision"]
    ask(config, admin.AddUser(name, lines))
    user = _wait_for_hosts(config, name, revision)
    ready = [host for host in user["uids"] if host not in user["waiting"] and host not in user["problems"]]
    click.echo(f"{name} has an account on {fold(ready) or 'no host yet'}.")
    _print_unfinished(user)
    if config.remote_access:
        with job_commands.connect(config_path) as controller:
            line = remote_login.build_login_command(controller, name)
        click.echo(f"To log in on a laptop, {name} runs this there ({remote_login.CODE_NOTICE}):\n  {line}")
    if user["problems"]:
        raise click.exceptions.Exit(1)


@command.command("remove")
@config_option
@click.argument("name")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
def remove(config_path: Path | None, name: str, yes: bool) -> None:
    """Cancel a user's jobs, revoke the user's logins, and refuse further requests.

    The accounts that FLURM has created are locked, and the SSH keys that it has installed are taken out. Other accounts
    and all files stay. `flurm users add` lets the user back in.

    \b
    Example:
      flurm users remove carol
    """
    config = read_config(config_path)
    listing = ask(config, admin.ListUsers())
    if (user := _find(listing, name)) is None:
        raise click.ClickException(f"there is no user {name}; see `flurm users list`")
    if not yes:
        if not sys.stdin.isatty():
            raise click.ClickException(f"removing {name} needs confirmation; add --yes")
        click.confirm(f"Remove {name} and cancel {user['jobs']} unfinished job(s)? No file is deleted.", abort=True)
    ask(config, admin.RemoveUser(name))
    user = _wait_for_hosts(config, name, listing["revision"])
    click.echo(f"{name} was removed. Accounts that FLURM did not create still allow logins to their hosts.")
    _print_unfinished(user)
    if user["problems"]:
        raise click.exceptions.Exit(1)


@command.command("list")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with the uid on each host.")
def list_users(config_path: Path | None, as_json: bool) -> None:
    """List the users and the hosts on which they have an account.

    STATE is `added` or `removed` after these commands, and `found` for an account that FLURM has only seen.

    \b
    Example:
      flurm users list
    """
    listing = ask(read_config(config_path), admin.ListUsers())
    users = [user for user in listing["users"] if user["uids"] or user["state"] != "found"]
    if as_json:
        click.echo(json.dumps(users, indent=2))
        return
    rows = [("USER", "STATE", "ACCOUNT ON", "MISSING ON")]
    for user in users:
        missing = [host for host in listing["hosts"] if host not in user["uids"]]
        rows.append((sanitize_text(user["name"]), user["state"], fold(user["uids"]) or "-", fold(missing) or "-"))
    click.echo(align_columns(rows))
    for user in users:
        _print_unfinished(user)


def _read_keys(value: str) -> list[str]:
    """Return the key that an option gives, or the keys in the file that it names."""
    if " AAAA" in value:
        return [value.strip()]
    try:
        with Path(value).open(errors="replace") as file:
            lines = [line.strip() for line in file.read(MAX_KEY_FILE_BYTES).splitlines()]
    except OSError as error:
        raise click.ClickException(f"cannot read the SSH key file {value}: {error.strerror}") from error
    if not (keys := [line for line in lines if line and not line.startswith("#")]):
        raise click.ClickException(f"there is no SSH public key in {value}")
    return keys


def _find(listing: admin.UserListing, name: str) -> admin.UserRow | None:
    return next((user for user in listing["users"] if user["name"] == name), None)


def _wait_for_hosts(config: Config, name: str, earlier_revision: int) -> admin.UserRow:
    """Return a user once the hosts that are up have acted on a change, or after WAIT_S."""
    deadline_s = time.monotonic() + WAIT_S
    while True:
        listing, is_late = ask(config, admin.ListUsers()), time.monotonic() > deadline_s
        user = _find(listing, name) if listing["revision"] > earlier_revision else None
        if user is not None and (is_late or set(user["waiting"]) <= set(listing["unreachable"])):
            return user
        if is_late:
            raise click.ClickException("the change is stored, but this controller lags behind; see `flurm users list`")
        time.sleep(POLL_INTERVAL_S)


def _print_unfinished(user: admin.UserRow) -> None:
    for host, problem in sorted(user["problems"].items()):
        click.echo(sanitize_text(f"{user['name']} on {host}: {problem}"), err=True)
    if user["waiting"]:
        click.echo(f"{user['name']} on {fold(user['waiting'])}: the host will follow when it is back", err=True)
