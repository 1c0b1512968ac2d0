"""`flurm audit`: who has done what to the cluster."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli.common import columns, in_own_zone, read_config, show_result
from flurm.cli.main import config_option
from flurm.client.accounting.asking import moment, uid_of
from flurm.console.visible import visible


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
        source = f"accounting.audit({moment(since)}, {uid_of(user) if user else None}, {target!r}, {last})"
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    show_result(read_config(config_path), source, as_json, timeout_s=60, show=_shown)


def _shown(lines: list[dict[str, object]]) -> str:
    """What users have typed is in there."""
    order = ("time", "user", "origin", "action", "target", "outcome", "details")
    named = (line | {"user": line["user"] or line["uid"], "time": in_own_zone(str(line["time"]))} for line in lines)
    return columns([{name: visible(" ".join(str(line[name]).split())) for name in order} for line in named])
