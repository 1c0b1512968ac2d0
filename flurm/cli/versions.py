"""`flurm versions`: list the running, previous and available releases."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli.common import evaluate_and_print, read_config, to_local_time
from flurm.cli.group import config_option
from flurm.console.formatting import format_value


@click.command(name="versions")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, as_json: bool) -> None:
    """List the running, previous and available releases of this controller.

    The state of a release is `runs` (active), `before` (the rollback target), `installed` (used after a restart) or
    `ready` (available to `flurm upgrade`).

    \b
    Example:
      flurm versions
    """
    evaluate_and_print(read_config(config_path), "versions()", as_json, formatter=_format_releases)


def _format_releases(rows: list[dict[str, str]]) -> str:
    """Format the rows of `flurm versions`, converting their timestamps to local time in place."""
    for row in rows:
        row["since"] = to_local_time(row["since"] + row.pop("zone", ""))
    return format_value(rows)
