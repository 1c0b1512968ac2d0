"""`flurm versions`: which releases run, ran before, and lie ready."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli.common import in_own_zone, read_config, show_result
from flurm.cli.main import config_option
from flurm.console.show import text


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
    show_result(read_config(config_path), "versions()", as_json, show=_shown)


def _shown(rows: list[dict[str, str]]) -> str:
    for row in rows:
        row["since"] = in_own_zone(row["since"] + row.pop("zone", ""))
    return text(rows)
