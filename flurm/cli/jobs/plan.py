"""`flurm plan`: show the schedule forecast."""

from pathlib import Path
from typing import Any

import click

from flurm.cli.common import NoControlAccessError, format_table, read_config, to_local_time
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from flurm.slurm.reason_phrases import describe_reason
from protocol import admin_requests as admin

_TIME_FORMAT = "%Y-%m-%d %H:%M"


@click.command("plan")
@config_option
@click.option("--days", type=click.IntRange(1, 366), default=1, show_default=True, help="Number of days to forecast.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, days: int, as_json: bool) -> None:
    """Show when and where jobs are expected to run.

    The forecast assumes that no new jobs arrive and that every job runs until its time limit. A time that rests on a
    job without one is unknown.

    On a controller host, root and the controller's user get a simulation of the whole queue. Other users see the jobs
    that squeue shows them, with the scheduler's current start time estimates. The web UI shows a forecast at
    /timetable.

    \b
    Example:
      flurm plan --days 3
    """
    try:
        ask_and_print(read_config(config_path), admin.GetForecast(days), as_json, _format_forecast)
    except NoControlAccessError as denied:
        from flurm.cli import user_view

        user_view.print_view(
            config_path,
            denied,
            lambda controller: user_view.fetch_plan(controller, days),
            None if as_json else _format_forecast,
        )


def _format_forecast(forecast: dict[str, Any]) -> str:
    """Format the expected start and end times for `flurm plan` as a table, followed by notes."""
    rows = list(map(_with_local_times, forecast["rows"]))
    until = to_local_time(forecast["until"], _TIME_FORMAT)
    lines = [format_table(rows) or "No jobs or reservations are scheduled."]
    if forecast["is_cut"]:
        lines.append(f"The forecast stops at {until} because it took too long to compute.")
    if too_late := forecast["too_late"]:
        lines.append(f"Jobs expected to miss their deadlines: {', '.join(too_late)}")
    if forecast.get("user_view"):
        if forecast["waiting"]:
            lines.append(f"Pending jobs without an estimated start before {until}: {forecast['waiting']}")
            lines += _list_reasons(forecast)
        lines.append("Only jobs visible to you are shown, with the scheduler's current start time estimates.")
    elif forecast["waiting"]:
        lines.append(f"Jobs still pending at {until}: {forecast['waiting']}")
        lines += _list_reasons(forecast)
    return "\n".join(lines)


def _with_local_times(row: dict[str, Any]) -> dict[str, Any]:
    row = row | {name: to_local_time(row[name], _TIME_FORMAT) for name in ("start", "end")}
    unknown = dict.fromkeys(row.pop("unknown", ()), "unknown")
    return row | unknown


def _list_reasons(forecast: dict[str, Any]) -> list[str]:
    return [f"  {count}: {describe_reason(reason)}" for reason, count in forecast.get("reasons", {}).items()]
