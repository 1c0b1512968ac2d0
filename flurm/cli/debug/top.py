"""`flurm top`: list the controller's actors by memory, mailbox length, CPU or message rate."""

import json
import time
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from flurm.cli.common import SECONDS, read_config
from flurm.cli.control import ask
from flurm.cli.group import config_option
from flurm.config import Config
from protocol import admin_requests as admin
from protocol.sizes import format_size

SORT_KEYS = ("memory", "mailbox", "cpu", "messages")


@click.command(name="top")
@config_option
@click.option("--sort", default="messages", type=click.Choice(SORT_KEYS), show_default=True, help="Column to sort by.")
@click.option(
    "-n", "--number", type=click.IntRange(1), default=20, show_default=True, help="Number of processes to show."
)
@click.option("--interval", type=SECONDS, default=1.0, show_default=True, help="Refresh interval, in seconds.")
@click.option("--once", is_flag=True, help="Measure for one interval, print the table and exit.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON; implies --once.")
def command(config_path: Path | None, sort: str, number: int, interval: float, once: bool, as_json: bool) -> None:
    """Show the controller's busiest internal processes (actors).

    MAILBOX is the number of messages waiting for a process, and MSG/S is the number that it handles per second.

    \b
    Example:
      flurm top --sort memory --once
    """
    config = read_config(config_path)
    console = Console(highlight=False)
    before, before_s = fetch_process_stats(config), time.monotonic()
    while True:
        time.sleep(interval)
        after, after_s = fetch_process_stats(config), time.monotonic()
        rows_by_pid = compute_rates(before, after, after_s - before_s)
        rows = sorted(rows_by_pid.values(), key=lambda row: row[sort], reverse=True)[:number]
        if as_json:
            click.echo(json.dumps(rows, indent=2))
        else:
            if not once:
                console.clear()
            console.print(_build_table(rows))
        if once or as_json:
            return
        before, before_s = after, after_s


def fetch_process_stats(config: Config) -> dict[str, dict[str, Any]]:
    """Return the current statistics of the controller's actors, keyed by process ID."""
    return {row["pid"]: row for row in ask(config, admin.ListProcesses())}


def compute_rates(
    before: dict[str, dict[str, Any]], after: dict[str, dict[str, Any]], seconds: float
) -> dict[str, dict[str, Any]]:
    """Return the actor statistics `after`, adding CPU percentage and messages per second.

    `before` and `after` are samples taken `seconds` apart, keyed by process ID. The added keys are "cpu" and
    "messages".
    """
    rows = {}
    for pid, current in after.items():
        previous = before.get(pid, {"cpu_s": current["cpu_s"], "handled": current["handled"]})
        cpu = 100 * (current["cpu_s"] - previous["cpu_s"]) / seconds
        rows[pid] = {
            **current,
            "cpu": round(cpu, 1),
            "messages": round((current["handled"] - previous["handled"]) / seconds, 1),
        }
    return rows


def _build_table(rows: list[dict[str, Any]]) -> Table:
    """Build the table of `flurm top`, with one row of statistics per actor."""
    table = Table("PROCESS", "PID", "STATUS", box=None, pad_edge=False)
    for name in ("MAILBOX", "MSG/S", "CPU%", "MEMORY"):
        table.add_column(name, justify="right")
    for row in rows:
        cells = (str(row["mailbox"]), f"{row['messages']:.1f}", f"{row['cpu']:.1f}", format_size(row["memory"]))
        table.add_row(row["process"], row["pid"], row["status"], *cells)
    return table
