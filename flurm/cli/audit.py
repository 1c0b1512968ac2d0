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
@click.option("--since", metavar="TIME", help="As for sacct: 2026-01-31T08:00, now-2days.")
@click.option("--user", help="Only what this user has done.")
@click.option("--target", metavar="TEXT", help="Only what was named with this; a node or task also within a range.")
@click.option("--last", type=click.IntRange(1, 100_000), default=100, show_default=True, help="So many lines.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(
    config_path: Path | None, since: str | None, user: str | None, target: str | None, last: int, as_json: bool
) -> None:
    """Who has cancelled, held, changed, drained or reconfigured what, when and from where; for administrators.

    Changes of accounts are in `sacctmgr list transactions`.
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
