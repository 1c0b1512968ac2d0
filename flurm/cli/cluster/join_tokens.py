"""`flurm nodes token`: manage the tokens with which new nodes join the cluster."""

import re
from pathlib import Path

import click

from flurm.cli.common import read_config, to_local_time
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from flurm.config.addresses import is_loopback
from flurm.console.formatting import format_value
from protocol import admin_requests as admin

_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_NO_TOKENS_MESSAGE = "There are no valid join tokens. Create one with `flurm nodes token create`."


class DurationType(click.ParamType):  # type: ignore[type-arg]  # Not generic in click 8.1.
    """A click type for a duration in seconds or with a unit, such as 30m, 12h or 7d."""

    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse the duration and return it in seconds."""
        match = re.fullmatch(r"([1-9][0-9]*)([smhd]?)", str(value))
        if match is None:
            self.fail(f"expected seconds, or a number with m, h or d, found {value!r}", param, ctx)
        return int(match[1]) * _UNITS_S[match[2] or "s"]


@click.group(name="token")
def command() -> None:
    """Manage the tokens with which new nodes join the cluster.

    Run these commands on a controller. A host uses its token with `flurm join`, or with `flurmd --token` if the
    cluster was not set up with `flurm init`.

    \b
    Example:
      flurm nodes token create
    """


@command.command("create")
@config_option
@click.option(
    "--ttl",
    type=DurationType(),
    default="1h",
    show_default=True,
    help="How long the token is valid, e.g. 30m, 12h or 7d.",
)
@click.option(
    "--uses", type=click.IntRange(1), default=1, show_default=True, help="Number of hosts that may join with the token."
)
@click.option(
    "--role",
    type=click.Choice(("node", "auto", "controller", "login")),
    help="Role of the joining hosts (default: node). An auto host runs jobs, and a controller when one is needed.",
)
def create(config_path: Path | None, ttl: int, uses: int, role: str | None) -> None:
    """Create a join token and print it.

    Treat the token like a password: anyone who has it can obtain the cluster's authentication key.

    \b
    Example:
      flurm nodes token create --ttl 12h --uses 10 > token.txt
    """
    config = read_config(config_path)
    ask_and_print(config, admin.CreateJoinToken(ttl, uses, role or "node"))
    if all(entry.host == "localhost" or is_loopback(entry.host) for entry in config.all_controllers):
        click.echo(
            f"Warning: this token works only on this host, because the controller listens on {config.slurmctld_host}. "
            "Run `flurm init` to let other hosts join.",
            err=True,
        )


@command.command("list")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_tokens(config_path: Path | None, as_json: bool) -> None:
    """List unexpired join tokens and the nodes that used them.

    \b
    Example:
      flurm nodes token list
    """
    ask_and_print(read_config(config_path), admin.ListJoinTokens(), as_json, _format_tokens)


@command.command("revoke")
@config_option
@click.argument("token")
def revoke(config_path: Path | None, token: str) -> None:
    """Revoke a join token.

    TOKEN is the ID shown by `flurm nodes token list`. Nodes that have already joined keep the cluster key and stay in
    the cluster.

    \b
    Example:
      flurm nodes token revoke 3f9a1c0b7d2e4a65
    """
    ask_and_print(read_config(config_path), admin.RevokeJoinToken(token))


def _format_tokens(rows: list[dict[str, str]]) -> str:
    """Format the rows of `flurm nodes token list`, converting expiry times to local time in place."""
    for row in rows:
        row["expires"] = to_local_time(row["expires"] + row.pop("zone"), "%Y-%m-%d %H:%M:%S")
    return format_value(rows) if rows else _NO_TOKENS_MESSAGE
