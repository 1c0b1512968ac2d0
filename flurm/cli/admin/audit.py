"""`flurm audit`: show the audit log of job and cluster changes."""

from pathlib import Path

import click

from flurm.cli.common import format_table, read_config, to_local_time
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from flurm.client.accounting.connection import parse_past_time
from flurm.util.terminal_text import sanitize_text
from protocol import admin_requests as admin


@click.command("audit")
@config_option
@click.option(
    "--since", metavar="TIME", help="Show entries since TIME, in sacct's format: 2026-01-31T08:00 or now-2days."
)
@click.option("--user", help="Show only actions by this user.")
@click.option(
    "--target",
    metavar="TEXT",
    help="Show only actions on this job, node or other object, including node and task ranges that contain it.",
)
@click.option(
    "--last",
    type=click.IntRange(1, 100_000),
    default=100,
    show_default=True,
    help="Number of most recent entries to show.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(
    config_path: Path | None, since: str | None, user: str | None, target: str | None, last: int, as_json: bool
) -> None:
    """Show the audit log of job and cluster changes.

    Each entry records who cancelled, held, updated, drained or reconfigured something, when, and from which host. Run
    this command on a controller host as root or as the controller's user. For changes to accounts, use `sacctmgr list
    transactions`.

    \b
    Example:
      flurm audit --since now-2days --user alice
    """
    try:
        request = admin.GetAuditLog(parse_past_time(since), user or None, target, last)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    ask_and_print(read_config(config_path), request, as_json, _format_entries)


def _format_entries(entries: list[dict[str, object]]) -> str:
    """Format audit entries as a table, escaping control characters in user-supplied text."""
    fields = ("time", "user", "origin", "action", "target", "outcome", "details")
    rows = (
        entry | {"user": entry["user"] or entry["uid"], "time": to_local_time(str(entry["time"]))} for entry in entries
    )
    return format_table(
        [{name: sanitize_text(" ".join(str(entry[name]).split())) for name in fields} for entry in rows]
    )
