"""`flurm scheduler`: show scheduler statistics, run a cycle or explain a pending job."""

from pathlib import Path
from typing import Any

import click

from flurm.cli.common import json_option, read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin


@click.group(name="scheduler")
def command() -> None:
    """Show scheduler statistics, run a scheduling cycle or explain a pending job.

    Run this command on a controller host as root or as the controller's user.

    \b
    Example:
      flurm scheduler status
    """


@command.command()
@config_option
@json_option
def status(config_path: Path | None, as_json: bool) -> None:
    """Show the active scheduler plugin and its cycle statistics.

    \b
    Example:
      flurm scheduler status
    """
    ask_and_print(read_config(config_path), admin.GetSchedulerStatus(), as_json, _format_status)


def _format_status(stats: dict[str, Any]) -> str:
    """Format the scheduler's plugin name and cycle statistics for `flurm scheduler status`."""
    mean_us = stats["total_us"] / max(stats["cycles"], 1)
    times_us = {"last": stats["last_us"], "mean": mean_us, "max": stats["longest_us"]}
    lines = {
        "plugin": stats["plugin"],
        "interval": f"{stats['interval_s']:g} s",
        "cycles": stats["cycles"],
        "cycle time": ", ".join(f"{name} {time_us / 1000:.1f} ms" for name, time_us in times_us.items()),
        "queue length": stats["queue_length"],
        "jobs started": stats["started"],
        "plugin failures": stats.get("failures"),
        "problem": stats.get("trouble"),
        "note": stats.get("note"),
    }
    return "\n".join(f"{label:16} {value}" for label, value in lines.items() if value is not None)


@command.command("run-cycle")
@config_option
@json_option
def run_cycle(config_path: Path | None, as_json: bool) -> None:
    """Run a scheduling cycle now.

    Run this command on the leader.

    \b
    Example:
      flurm scheduler run-cycle
    """
    ask_and_print(read_config(config_path), admin.RunCycle(), as_json)


@command.command("debug-job")
@config_option
@json_option
@click.argument("job")
def debug_job(config_path: Path | None, as_json: bool, job: str) -> None:
    """Explain why a job of any user is pending.

    JOB is a job ID (12), an array task (12_3) or a component of a heterogeneous job (12+1).

    \b
    Example:
      flurm scheduler debug-job 12
    """
    ask_and_print(read_config(config_path), admin.ExplainJob(job), as_json)
