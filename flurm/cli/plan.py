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
@click.option("--days", type=click.IntRange(1, 366), default=1, show_default=True, help="Number of days to forecast.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, days: int, as_json: bool) -> None:
    """Show when and where jobs are expected to run.

    The forecast assumes that no new jobs arrive and that every job runs until its time limit.

    On a controller host, root and the controller's user get a simulation of the whole queue. Other users see the jobs
    that squeue shows them, with the scheduler's current start time estimates. The web UI shows a forecast at
    /timetable.

    \b
    Example:
      flurm plan --days 3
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
    lines = [columns(rows) or "No jobs or reservations are scheduled."]
    if found["is_cut"]:
        lines.append(f"The forecast stops at {until} because it took too long to compute.")
    if too_late := found.get("too_late"):  # an older controller does not tell
        lines.append(f"Jobs expected to miss their deadlines: {', '.join(too_late)}")
    if found.get("user_view"):
        if found["waiting"]:
            lines.append(f"Pending jobs without an estimated start before {until}: {found['waiting']}")
        lines.append("Only jobs visible to you are shown, with the scheduler's current start time estimates.")
    elif found["waiting"]:
        lines.append(f"Jobs still pending at {until}: {found['waiting']}")
    return "\n".join(lines)
