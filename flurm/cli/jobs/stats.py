"""`flurm stats`: summarize a user's recent jobs by day."""

import json
import statistics
import sys
import time
from collections import defaultdict
from datetime import date
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client.accounting.connection import AccountingClient, open_accounting, parse_uid
from flurm.client.history.accounting import count_recorded_gpus, measure_gpu_usage
from flurm.client.history.recent import recent_jobs_filter
from flurm.client.sacct.fields import SacctRow, expand_array_tasks
from flurm.client.users import current_uid
from flurm.core.records.enums import JobState
from flurm.core.records.registry import CPU
from flurm.slurm.periods import day_start
from flurm.slurm.times import format_full_duration
from protocol.constants import NO_VAL, DbdMessageType
from protocol.job_history import Fold, Selection, Totals, find_totals
from protocol.messages import DbJob, DbJobCond

Summary = dict[str, Any]
_Runs = tuple[SacctRow, Totals]
"""A record, and the totals of the runs that it stands for."""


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
    with job_commands.connect(config_path) as controller, open_accounting("stats", controller) as session:
        summaries, total = fetch_stats(session, parse_uid(user) if user else current_uid(), days, int(time.time()))
    if as_json:
        click.echo(json.dumps({"days": summaries, "total": total}, indent=2))
    else:
        shows_gpus = total["gpu_held_s"] > 0 and sys.stdout.isatty()  # Scripts rely on the columns of output to a pipe.
        rows = (summaries | {"total": total}).items()
        click.echo(format_table([_format_row(day, summary, shows_gpus=shows_gpus) for day, summary in rows]))


def fetch_stats(session: AccountingClient, uid: int, days: int, now_s: int) -> tuple[dict[str, Summary], Summary]:
    """Return the summary of each day on which a job of the user ended, and that of all the days."""
    # A job may end after the next midnight while the query is on its way.
    selection = Selection(fold=Fold.DAYS, day_starts_s=tuple(day_start(now_s, day) for day in range(1 - days, 2)))
    cond = DbJobCond(cluster_list=[session.cluster], **recent_jobs_filter(uid, selection.day_starts_s[0], selection))
    tres_ids, by_day = {name: number for number, name in session.tres.items()}, defaultdict[str, list[_Runs]](list)
    for job in _fetch_with_steps(session, cond, selection.day_starts_s[-1]):
        if job.end:
            row = SacctRow(job, None, session)
            by_day[date.fromtimestamp(job.end).isoformat()].append((row, find_totals(job) or _measure(row, tres_ids)))
    summaries = {day: _summarize(runs, tres_ids) for day, runs in sorted(by_day.items())}
    return summaries, _summarize([run for runs in by_day.values() for run in runs], tres_ids)


def _fetch_with_steps(session: AccountingClient, cond: DbJobCond, end_s: int) -> list[DbJob]:
    """Fetch the records of an open-ended window, which alone has the jobs that never became eligible."""
    records = session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)
    if any(job.steps or job.script for job in records) or not any(job.elapsed for job in records):
        return records
    # slurmdbd sends steps only for a window with an end.
    records += session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, replace(cond, usage_end=end_s, format_list=None))
    return list({(job.jobid, job.submit): job for job in records}.values())


def _measure(row: SacctRow, tres_ids: dict[str, int]) -> Totals:
    """Return the totals of a record that stands for one run."""
    job = row.job
    totals = Totals(elapsed_s=job.elapsed, cpu_us=row.cpu_us())
    if 0 < job.start < NO_VAL:
        totals.waits_s = [max(0, job.start - job.eligible)]
    if usage := measure_gpu_usage(job, tres_ids):
        totals.gpu_measured_s, totals.gpu_percent_s = job.elapsed, job.elapsed * usage[0]
    return totals


def _summarize(runs: list[_Runs], tres_ids: dict[str, int]) -> Summary:
    """Return job counts, CPU and GPU usage and median wait. A requeued job has one entry in `runs` per run."""
    allocated_s = sum(totals.elapsed_s * row.allocated(CPU) for row, totals in runs)
    used_s = sum(totals.cpu_us for _, totals in runs) / 1e6
    jobs = {(task.jobid, task.array_task_id): t.count for row, t in runs for task in expand_array_tasks(row.job)}
    completed = {row.job.jobid: totals.count for row, totals in runs if row.job.state == JobState.COMPLETED}
    return {
        "jobs": sum(jobs.values()),
        "completed": sum(completed.values()),
        "cpu_held_s": allocated_s,
        "cpu_used_s": round(used_s, 3),
        "efficiency": round(used_s / allocated_s, 3) if allocated_s else None,
        "wait_s": statistics.median([wait_s for _, totals in runs for wait_s in totals.waits_s] or [0]),
    } | _summarize_gpus(runs, tres_ids)


def _summarize_gpus(runs: list[_Runs], tres_ids: dict[str, int]) -> Summary:
    """Return the allocated GPU time, and the mean utilization over the part of it that was measured."""
    held_s = measured_s = busy_s = 0.0
    for row, totals in runs:
        gpus = count_recorded_gpus(row.job.tres_alloc_str, tres_ids)
        held_s += gpus * totals.elapsed_s
        measured_s += gpus * totals.gpu_measured_s
        busy_s += gpus * totals.gpu_percent_s / 100
    # Sums of parts of a GPU are not exact.
    return {"gpu_held_s": int(round(held_s, 3)), "gpu_util": round(busy_s / measured_s, 3) if measured_s else None}


def _format_row(day: str, summary: Summary, *, shows_gpus: bool) -> dict[str, object]:
    """Format one day's job statistics as a table row of `flurm stats`, keyed by column name."""
    cells = {
        name.removesuffix("_s"): format_full_duration(round(n)) if name.endswith("_s") else n
        for name, n in summary.items()
        if shows_gpus or not name.startswith("gpu_")
    }
    ratios = {name: f"{cells[name]:.0%}" for name in ("efficiency", "gpu_util") if cells.get(name) is not None}
    return {"day": day} | cells | ratios
