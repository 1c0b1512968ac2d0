"""`flurm notify`: manage the destinations to which jobs with --notify report."""

import json
import sys
import time
from datetime import datetime
from pathlib import Path

import click
import msgspec

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.connection import ControllerClient
from flurm.client.extensions import ask
from flurm.client.users import find_uid
from flurm.config.notifications import MAIL, MAX_TARGET_CHARS, SERVICE_NAMES, parse_target
from flurm.util.terminal_text import align_columns
from protocol.notifications import AddRequest, DestinationInfo, ListRequest, ProbeRequest, RemoveRequest

TEST_TIMEOUT_S, POLL_S = 90.0, 0.25
_NO_DESTINATIONS = "There are no notification destinations. Add one with `flurm notify add`."
_user_option = click.option("--user", metavar="NAME", help="Act on another user's destinations (administrators only).")


@click.group("notify")
def command() -> None:
    """Manage the destinations to which jobs with --notify report.

    A destination is a Slack, Discord or Teams webhook, an ntfy topic or a mail address. It belongs to you, and no
    command shows it again. The administrator allows services and hosts with the setting notify_allow.

    \b
    Examples:
      flurm notify add slack
      flurm notify test
      flurm submit --notify train.sh
    """


@command.command("add")
@config_option
@click.option("--name", metavar="NAME", help="Name for --notify=NAME (default: the service).")
@click.option("--no-output", is_flag=True, help="Leave the last lines of a job's output out of the messages.")
@click.argument("service", type=click.Choice(SERVICE_NAMES))
@click.argument("address", required=False)
def add(config_path: Path | None, name: str | None, no_output: bool, service: str, address: str | None) -> None:
    """Store a destination.

    The URL is a secret, so it is read from a prompt or from standard input. A mail ADDRESS can be an argument. For a
    protected ntfy topic, write https://:TOKEN@HOST/TOPIC or https://USER:PASSWORD@HOST/TOPIC.

    \b
    Examples:
      flurm notify add slack
      flurm notify add ntfy --name phone --no-output < topic-url.txt
      flurm notify add mail alice@example.org
    """
    if address is not None and service != MAIL:
        raise click.UsageError(
            f"other users can read a command line; run `flurm notify add {service}` and paste the URL at its prompt"
        )
    target, name = address or _read_target(service), name or service
    try:
        origin, _ = parse_target(service, target)
    except ValueError as error:
        raise click.ClickException(str(error)) from None
    with job_commands.connect(config_path) as controller:
        ask(controller.request, AddRequest(_to_ascii(name), service, target, not no_output))
    click.echo(f"Added {name} ({origin}). Try it with `flurm notify test {name}`, then submit jobs with --notify.")


@command.command("list")
@config_option
@_user_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_destinations(config_path: Path | None, user: str | None, as_json: bool) -> None:
    """List your destinations, the result of their last message, and the allowed services.

    \b
    Example:
      flurm notify list
    """
    with job_commands.connect(config_path) as controller:
        listing = ask(controller.request, ListRequest(_to_uid(user)))
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(listing), indent=2))
        return
    rows = [("NAME", "SERVICE", "HOST", "OUTPUT", "LAST MESSAGE")]
    rows += [
        (item.name, item.service, item.host, "yes" if item.sends_output else "no", _describe_status(item))
        for item in listing.destinations
    ]
    click.echo(align_columns(rows) if listing.destinations else _NO_DESTINATIONS)
    click.echo(f"\nAllowed on this cluster (notify_allow): {', '.join(listing.allowed) or 'nothing'}")


@command.command("test")
@config_option
@click.argument("name", required=False)
def send_test(config_path: Path | None, name: str | None) -> int:
    """Have the controller send a test message to one or all of your destinations, and print the result.

    \b
    Example:
      flurm notify test slack
    """
    with job_commands.connect(config_path) as controller:
        attempts = {item.name: item.attempts for item in ask(controller.request, ListRequest()).destinations}
        if not (names := [_to_ascii(name)] if name else list(attempts)):
            raise click.ClickException(_NO_DESTINATIONS)
        errors = []
        for item in names:
            ask(controller.request, ProbeRequest(item))
            errors.append(_await_attempt(controller, item, attempts.get(item, 0)))
            click.echo(f"{item}: {errors[-1] or 'sent'}")
    return int(any(errors))


@command.command("remove")
@config_option
@_user_option
@click.argument("name")
def remove(config_path: Path | None, user: str | None, name: str) -> None:
    """Delete a destination. Jobs that name it keep running.

    \b
    Example:
      flurm notify remove slack
    """
    with job_commands.connect(config_path) as controller:
        ask(controller.request, RemoveRequest(_to_ascii(name), _to_uid(user)))
    click.echo(f"Removed {name}.")


def _read_target(service: str) -> str:
    if not sys.stdin.isatty():
        return sys.stdin.buffer.read(2 * MAX_TARGET_CHARS).decode("utf-8-sig", errors="replace").strip()
    prompt = "Mail address" if service == MAIL else f"Paste the {service} URL (it is not shown)"
    return str(click.prompt(prompt, hide_input=service != MAIL, err=True)).strip()


def _to_ascii(name: str) -> str:
    """Make a name encodable. The controller rejects the question marks."""
    return name.encode("ascii", errors="replace").decode()


def _to_uid(user: str | None) -> int | None:
    """Resolve --user. A number needs no account, which may have been deleted."""
    if user is None:
        return None
    if (uid := int(user) if user.isdecimal() else find_uid(user)) is None:
        raise click.ClickException(f"there is no user {user}")
    return uid


def _describe_status(item: DestinationInfo) -> str:
    if not item.is_allowed:
        return "no longer allowed on this cluster"
    if not item.attempts:
        return "none yet"
    when = f"{datetime.fromtimestamp(item.last_attempt_s):%Y-%m-%d %H:%M}"
    return f"failed {when}: {item.last_error}" if item.last_error else f"sent {when}"


def _await_attempt(controller: ControllerClient, name: str, earlier_attempts: int) -> str:
    """Wait for the next attempt to deliver to a destination, and return its error or ""."""
    deadline_s = time.monotonic() + TEST_TIMEOUT_S
    while time.monotonic() < deadline_s:
        time.sleep(POLL_S)
        for item in ask(controller.request, ListRequest()).destinations:
            if item.name == name and item.attempts > earlier_attempts:
                return item.last_error
    return f"no result after {TEST_TIMEOUT_S:.0f} s; `flurm notify list` will show it"
