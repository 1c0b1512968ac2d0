"""`flurm plan`: the timetable that is to be expected."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from flurm.cli.common import NoControlAccess, columns, in_own_zone, read_config, show_result
from flurm.cli.main import config_option

_LAYOUT = "%Y-%m-%d %H:%M"


@click.command("plan")
@config_option
@click.option("--days", type=click.IntRange(1, 366), default=1, show_default=True, help="How far to look.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, days: int, as_json: bool) -> None:
    """Show what would run when and where, if no job came and each ran to its time limit.

    For administrators, on a controller's host. Everybody has the same on the page, as /timetable.
    """
    try:
        show_result(read_config(config_path), f"scheduler.timetable({days})", as_json, timeout_s=60, show=_for_people)
    except NoControlAccess as denied:
        from flurm.cli import user_view

        user_view.show(
            config_path, denied, lambda controller: user_view.plan(controller, days), None if as_json else _for_people
        )


def _for_people(found: dict[str, Any]) -> str:
    rows = [row | {name: in_own_zone(row[name], _LAYOUT) for name in ("start", "end")} for row in found["rows"]]
    until = in_own_zone(found["until"], _LAYOUT)
    lines = [columns(rows) or "Nothing is planned."]
    if found["is_cut"]:
        lines.append(f"There was no time to look beyond {until}.")
    if too_late := found.get("too_late"):  # an older controller does not tell
        lines.append(f"Too late for their deadlines: {', '.join(too_late)}")
    if found.get("user_view"):
        if found["waiting"]:
            lines.append(f"Pending jobs without an estimated start before {until}: {found['waiting']}")
        lines.append("Only jobs visible to you are shown, with the scheduler's current start time estimates.")
    elif found["waiting"]:
        lines.append(f"Still waiting at {until}: {found['waiting']}")
    return "\n".join(lines)
