"""`flurm wire`: inspect Slurm protocol messages. Each subcommand is in a `wire_*` module."""

import click

from flurm.cli.group import LazyGroup

COMMANDS = {
    "decode": "Print recorded messages in readable form.",
    "check": "Verify that recorded messages re-encode to the same bytes.",
    "show": "Show the fields of a message type.",
    "proxy": "Relay connections and record their messages.",
}


@click.group(name="wire", cls=LazyGroup, commands_by_module=COMMANDS, prefix="debug.wire_")
def command() -> None:
    """Record, decode and inspect Slurm protocol messages.

    \b
    Example:
      flurm wire show REQUEST_JOB_INFO
    """
