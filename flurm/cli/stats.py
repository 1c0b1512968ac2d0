"""`flurm stats`: a user's week."""

from __future__ import annotations

import json
import os
import statistics
import time
from collections import defaultdict
from datetime import date
from pathlib import Path
from typing import Any

import click

from flurm.accounting.periods import day_of
from flurm.bridge.times import full_span
from flurm.cli import everyday
from flurm.cli.common import columns
from flurm.cli.main import config_option
from flurm.client.accounting.asking import accounts, uid_of
from flurm.client.sacct.fields import Line, tasks_of
from flurm.core.records.enums import JobState
from flurm.core.records.registry import CPU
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
    (EFFICIENCY) and the median time in the queue (WAIT). A job counts on the day on which it ended.

    \b
    Example:
      flurm stats --days 30
    """
    by_day: dict[str, list[Line]] = defaultdict(list)
    with everyday.cluster(config_path) as controller, accounts("stats", controller) as asked:
        flags = JobCondFlag.NO_TRUNC | JobCondFlag.DUP | JobCondFlag.NO_DEFAULT_USAGE  # also what never could start
        cond = DbJobCond(cluster_list=[asked.cluster], flags=flags)
        cond.userid_list, cond.usage_start = (
            [str(uid_of(user) if user else os.getuid())],
            day_of(int(time.time()), 1 - days),
        )
        for job in asked.items(DbdMessageType.DBD_GET_JOBS_COND, cond):
            if job.end:
                by_day[date.fromtimestamp(job.end).isoformat()].append(Line(job, None, asked))
    figures = {day: _figures(lines) for day, lines in sorted(by_day.items())}
    total = _figures([line for lines in by_day.values() for line in lines])
    if as_json:
        click.echo(json.dumps({"days": figures, "total": total}, indent=2))
    else:
        click.echo(columns([_shown(day, its) for day, its in (figures | {"total": total}).items()]))


def _figures(lines: list[Line]) -> dict[str, Any]:
    """A job that was requeued has a line for each run."""
    held_s, used_s = sum(each.job.elapsed * each.has(CPU) for each in lines), sum(each.cpu_us() for each in lines) / 1e6
    waits = [max(0, each.job.start - each.job.eligible) for each in lines if 0 < each.job.start < NO_VAL]
    return {
        "jobs": len({(task.jobid, task.array_task_id) for each in lines for task in tasks_of(each.job)}),
        "completed": len({each.job.jobid for each in lines if each.job.state == JobState.COMPLETED}),
        "cpu_held_s": held_s,
        "cpu_used_s": round(used_s, 3),
        "efficiency": round(used_s / held_s, 3) if held_s else None,
        "wait_s": statistics.median(waits or [0]),
    }


def _shown(day: str, figures: dict[str, Any]) -> dict[str, object]:
    shown = {name.removesuffix("_s"): full_span(round(n)) if name.endswith("_s") else n for name, n in figures.items()}
    return {"day": day} | shown | {"efficiency": "-" if shown["efficiency"] is None else f"{shown['efficiency']:.0%}"}
