"""`flurm history`: list a user's recent jobs from accounting, one line for each job or array."""

from __future__ import annotations

import json
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import NamedTuple

import click

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client import job_monitor, jobs
from flurm.client.accounting.connection import open_accounting, parse_uid
from flurm.client.formatting import format_duration
from flurm.client.history.accounting import find_first_submissions
from flurm.client.job_targets import array_task_ids
from flurm.client.purged_jobs import to_job_info
from flurm.client.squeue.gpu_column import count_job_gpus
from flurm.client.users import current_uid
from flurm.slurm.provenance import Provenance
from flurm.slurm.state_names import format_job_state
from protocol import hostlist
from protocol.constants import DbdMessageType, JobState
from protocol.dbd_constants import JobCondFlag
from protocol.messages import DbJobCond, JobInfo

DAY_S = 86400


class Entry(NamedTuple):
    """A job or a whole array. The fields are the keys of --json."""

    job_id: int
    name: str
    is_array: bool
    states: dict[str, int]
    """The number of array tasks in each state, or the state of a job with the count 1."""
    has_failed: bool
    exit_code: int | None
    """The highest one that a script has exited with."""
    restarts: int
    gpus: float
    """The number of GPUs of the job, or of each task of an array."""
    nodes: str
    submit_s: int
    end_s: int | None
    elapsed_s: int | None
    """The time from the start of the last run, or of an array's first task, to the end or to now."""
    command: str | None = None
    """The command that submitted the job."""
    git: dict[str, object] | None = None
    """The `commit`, `branch` and `is_modified` of the repository at that time."""


@click.command("history")
@config_option
@click.option("--user", help="User whose jobs to list (default: you).")
@click.option("--days", type=click.IntRange(1, 3660), default=7, show_default=True, help="Number of days to look back.")
@click.option("--failed", is_flag=True, help="List only jobs that have failed, and arrays with a failed task.")
@click.option(
    "-n", "--limit", type=click.IntRange(0), default=20, show_default=True, help="Number of jobs to list; 0 lists all."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with times in seconds.")
def command(config_path: Path | None, user: str | None, days: int, failed: bool, limit: int, as_json: bool) -> None:
    """List your recent jobs and their results, the newest last.

    A job array is one line that counts its tasks by state. For other fields and filters, use `flurm sacct`.

    \b
    Examples:
      flurm history
      flurm history --failed --days 30
    """
    now_s, by_id = int(time.time()), defaultdict[int, dict[int, JobInfo]](dict)
    with job_commands.connect(config_path) as controller, open_accounting("history", controller) as session:
        flags = JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC | JobCondFlag.NO_DEFAULT_USAGE  # Include held jobs.
        cond = DbJobCond(cluster_list=[session.cluster], flags=flags, usage_start=now_s - days * DAY_S)
        cond.userid_list = [str(parse_uid(user) if user else current_uid())]
        records = sorted(session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond), key=lambda job: job.submit)
        first_s = find_first_submissions(
            records,
            lambda **selection: session.fetch_items(
                DbdMessageType.DBD_GET_JOBS_COND, DbJobCond(cluster_list=[session.cluster], **selection)
            ),
        )
        for record in records:
            record.submit = first_s.get((record.jobid, record.submit), record.submit)
            by_id[record.array_job_id or record.jobid][record.jobid] = to_job_info(record, session)
    entries = [summarize(list(records.values()), now_s) for _, records in sorted(by_id.items())]
    entries = [entry for entry in entries if entry.has_failed or not failed]
    if omitted := max(0, len(entries) - limit) if limit else 0:
        job_commands.print_notice(f"showing the last {limit} of {len(entries)} jobs; --limit 0 lists all")
    if as_json:
        click.echo(json.dumps([entry._asdict() for entry in entries[omitted:]], indent=2))
    elif entries:
        click.echo(format_table([_format_row(entry) for entry in entries[omitted:]]))
    else:
        click.echo(f"No {'failed ' * failed}jobs in the last {f'{days} days' if days > 1 else 'day'}.")


def summarize(records: list[JobInfo], now_s: int) -> Entry:
    """Combine the record of a job, or those of an array's tasks."""
    first, states, origin = records[0], Counter[str](), Provenance.parse(records[0].submit_line)
    for job in records:
        states[format_job_state(jobs.base_state(job))] += max(1, len(array_task_ids(job)))
    started = [job for job in records if job.nodes]
    exited = [job for job in started if jobs.base_state(job) in (JobState.COMPLETE, JobState.FAILED)]
    end_s = max(job.end_time for job in records) if all(map(jobs.is_finished, records)) else None
    return Entry(
        job_id=first.array_job_id or first.job_id,
        name=first.name or "",
        is_array=bool(first.array_job_id),
        states=dict(states.most_common()),
        has_failed=any(
            jobs.is_finished(job) and jobs.base_state(job) not in (JobState.COMPLETE, JobState.CANCELLED)
            for job in records
        ),
        exit_code=max(map(job_monitor.job_exit_status, exited), default=None),
        restarts=sum(job.restart_cnt for job in records),
        gpus=max(map(count_job_gpus, records)),
        nodes=hostlist.fold(hostlist.sort_hostnames({name for job in started for name in hostlist.expand(job.nodes)})),
        submit_s=min(job.submit_time for job in records),
        end_s=end_s,
        elapsed_s=max(0, (end_s or now_s) - min(job.start_time for job in started)) if started else None,
        command=origin.command or None,
        git=origin.git._asdict() if origin.git else None,
    )


def _format_row(entry: Entry) -> dict[str, object]:
    counts = ", ".join(f"{count} {state}" for state, count in entry.states.items())
    return {
        "job": entry.job_id,
        "name": entry.name,
        "state": counts if entry.is_array else next(iter(entry.states)),
        "exit": entry.exit_code,
        "gpus": entry.gpus or None,
        "ended": entry.end_s and time.strftime("%a %m-%d %H:%M", time.localtime(entry.end_s)),
        "elapsed": None if entry.elapsed_s is None else format_duration(entry.elapsed_s),
        "restarts": entry.restarts or None,
        "nodes": entry.nodes,
    }
