"""`flurm stats`: summarize a user's recent jobs by day."""

from __future__ import annotations

import json
import statistics
import sys
import time
from collections import defaultdict
from datetime import date
from pathlib import Path
from typing import Any

import click

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client.accounting.connection import open_accounting, parse_uid
from flurm.client.history.accounting import count_recorded_gpus, measure_gpu_usage
from flurm.client.sacct.fields import SacctRow, expand_array_tasks
from flurm.client.users import current_uid
from flurm.core.records.enums import JobState
from flurm.core.records.registry import CPU
from flurm.slurm.periods import day_start
from flurm.slurm.times import format_full_duration
from protocol.constants import NO_VAL, DbdMessageType
from protocol.dbd_constants import JobCondFlag
from protocol.messages import DbJobCond


@click.command("stats")
@config_option
@click.option("--user", help="User whose jobs to summarize (default: you).")
@click.option(
    "--days",
    type=click.IntRange(1, 3660),
    default=7,
    show_default=True,
    help="Number of days to include, ending today.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with times in seconds.")
def command(config_path: Path | None, user: str | None, days: int, as_json: bool) -> None:
    """Summarize a user's finished jobs by day.

    The table shows the number of jobs, the CPU time allocated (CPU HELD) and consumed (CPU USED), their ratio
    (EFFICIENCY) and the median time in the queue (WAIT). A job counts on the day on which it ended. On a terminal, GPU
    jobs add the GPU time allocated (GPU HELD) and its mean measured utilization (GPU UTIL).

    \b
    Example:
      flurm stats --days 30
    """
    by_day: dict[str, list[SacctRow]] = defaultdict(list)
    with job_commands.connect(config_path) as controller, open_accounting("stats", controller) as session:
        # Include jobs that never became eligible.
        flags = JobCondFlag.NO_TRUNC | JobCondFlag.DUP | JobCondFlag.NO_DEFAULT_USAGE
        cond = DbJobCond(cluster_list=[session.cluster], flags=flags)
        cond.userid_list, cond.usage_start = (
            [str(parse_uid(user) if user else current_uid())],
            day_start(int(time.time()), 1 - days),
        )
        for job in session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond):
            if job.end:
                by_day[date.fromtimestamp(job.end).isoformat()].append(SacctRow(job, None, session))
        tres_ids = {name: number for number, name in session.tres.items()}
    summaries = {day: _summarize(runs, tres_ids) for day, runs in sorted(by_day.items())}
    total = _summarize([run for runs in by_day.values() for run in runs], tres_ids)
    if as_json:
        click.echo(json.dumps({"days": summaries, "total": total}, indent=2))
    else:
        shows_gpus = total["gpu_held_s"] > 0 and sys.stdout.isatty()  # Scripts rely on the columns of output to a pipe.
        rows = (summaries | {"total": total}).items()
        click.echo(format_table([_format_row(day, summary, shows_gpus=shows_gpus) for day, summary in rows]))


def _summarize(runs: list[SacctRow], tres_ids: dict[str, int]) -> dict[str, Any]:
    """Return job counts, CPU and GPU usage and median wait. A requeued job has one entry in `runs` per run."""
    allocated_s, used_s = (
        sum(run.job.elapsed * run.allocated(CPU) for run in runs),
        sum(run.cpu_us() for run in runs) / 1e6,
    )
    waits = [max(0, run.job.start - run.job.eligible) for run in runs if 0 < run.job.start < NO_VAL]
    return {
        "jobs": len({(task.jobid, task.array_task_id) for run in runs for task in expand_array_tasks(run.job)}),
        "completed": len({run.job.jobid for run in runs if run.job.state == JobState.COMPLETED}),
        "cpu_held_s": allocated_s,
        "cpu_used_s": round(used_s, 3),
        "efficiency": round(used_s / allocated_s, 3) if allocated_s else None,
        "wait_s": statistics.median(waits or [0]),
    } | _summarize_gpus(runs, tres_ids)


def _summarize_gpus(runs: list[SacctRow], tres_ids: dict[str, int]) -> dict[str, Any]:
    """Return the allocated GPU time, and the mean utilization over the part of it that was measured."""
    held_s = measured_s = busy_s = 0.0
    for run in runs:
        held_s += (gpu_s := run.job.elapsed * count_recorded_gpus(run.job.tres_alloc_str, tres_ids))
        if usage := measure_gpu_usage(run.job, tres_ids):
            measured_s, busy_s = measured_s + gpu_s, busy_s + gpu_s * usage[0] / 100
    return {"gpu_held_s": int(held_s), "gpu_util": round(busy_s / measured_s, 3) if measured_s else None}


def _format_row(day: str, summary: dict[str, Any], *, shows_gpus: bool) -> dict[str, object]:
    """Format one day's job statistics as a table row of `flurm stats`, keyed by column name."""
    cells = {
        name.removesuffix("_s"): format_full_duration(round(n)) if name.endswith("_s") else n
        for name, n in summary.items()
        if shows_gpus or not name.startswith("gpu_")
    }
    ratios = {name: f"{cells[name]:.0%}" for name in ("efficiency", "gpu_util") if cells.get(name) is not None}
    return {"day": day} | cells | ratios
