"""`flurm history`: list a user's recent jobs from accounting, one line for each job or array."""

import json
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any, NamedTuple

import click

from flurm.cli import job_commands
from flurm.cli.common import format_table
from flurm.cli.group import config_option
from flurm.client import job_monitor, jobs
from flurm.client.accounting.connection import AccountingClient, open_accounting, parse_uid
from flurm.client.formatting import format_duration
from flurm.client.history.accounting import find_first_submissions
from flurm.client.history.recent import recent_jobs_filter, select_last
from flurm.client.job_targets import array_task_ids
from flurm.client.purged_jobs import to_job_info
from flurm.client.squeue.gpu_column import count_job_gpus
from flurm.client.users import current_uid
from flurm.slurm.provenance import Provenance
from flurm.slurm.state_names import format_job_state
from protocol import hostlist
from protocol.constants import NO_VAL, DbdMessageType, JobState
from protocol.job_history import Selection, find_totals
from protocol.messages import DbJob, DbJobCond, JobInfo

DAY_S = 86400
_Tasks = tuple[JobInfo, int]
"""A record, and the number of jobs or array tasks that it stands for."""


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
@click.option("--name", help="List only jobs with this name.")
@click.option("--days", type=click.IntRange(1, 3660), default=7, show_default=True, help="Number of days to look back.")
@click.option("--failed", is_flag=True, help="List only jobs that have failed, and arrays with a failed task.")
@click.option(
    "-n", "--limit", type=click.IntRange(0), default=20, show_default=True, help="Number of jobs to list; 0 lists all."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with times in seconds.")
def command(
    config_path: Path | None, user: str | None, name: str | None, days: int, failed: bool, limit: int, as_json: bool
) -> None:
    """List your recent jobs and their results, the newest last.

    A job array is one line that counts its tasks by state. For other fields and filters, use `flurm sacct`.

    \b
    Examples:
      flurm history
      flurm history --failed --days 30
    """
    with job_commands.connect(config_path) as controller, open_accounting("history", controller) as session:
        uid, now_s = parse_uid(user) if user else current_uid(), int(time.time())
        entries = fetch_entries(session, uid, now_s - days * DAY_S, select_last(limit, only_failed=failed), now_s, name)
    if omitted := max(0, len(entries) - limit) if limit else 0:
        job_commands.print_notice(f"showing the last {limit} jobs; --limit 0 lists all")
    if as_json:
        click.echo(json.dumps([entry._asdict() for entry in entries[omitted:]], indent=2))
    elif entries:
        click.echo(format_table([_format_row(entry) for entry in entries[omitted:]]))
    else:
        kind = "failed jobs" if failed else "jobs"
        period = f"{days} days" if days > 1 else "day"
        click.echo(f"No {kind}{f' named {name!r}' if name else ''} in the last {period}.")


def fetch_entries(
    session: AccountingClient, uid: int, since_s: int, selection: Selection, now_s: int, name: str | None = None
) -> list[Entry]:
    """Return the selected jobs of a user in the order of their IDs. Earlier ones may come before them."""

    def fetch(**fields: Any) -> list[DbJob]:
        return session.fetch_items(
            DbdMessageType.DBD_GET_JOBS_COND, DbJobCond(cluster_list=[session.cluster], **fields)
        )

    names = {} if name is None else {"jobname_list": [name]}
    records = sorted(fetch(**recent_jobs_filter(uid, since_s, selection), **names), key=lambda job: job.submit)
    records = [record for record in records if name in (None, record.jobname)]
    first_s, by_id = find_first_submissions(records, fetch), defaultdict[int, dict[int, _Tasks]](dict)
    for record in records:
        record.submit = first_s.get((record.jobid, record.submit), record.submit)
        by_id[record.array_job_id or record.jobid][record.jobid] = _to_tasks(record, session)
    entries = [summarize(list(tasks.values()), now_s) for _, tasks in sorted(by_id.items())]
    return [entry for entry in entries if entry.has_failed or not selection.only_failed]


def _to_tasks(record: DbJob, session: AccountingClient) -> _Tasks:
    if (totals := find_totals(record)) is None:
        job = to_job_info(record, session)
        return job, max(1, len(array_task_ids(job)))
    record.submit = min(task.submit_s for task in totals.tasks)
    record.start = min(task.start_s or NO_VAL for task in totals.tasks)
    record.end = max(task.end_s for task in totals.tasks)
    return to_job_info(record, session), totals.count


def summarize(tasks: list[_Tasks], now_s: int) -> Entry:
    """Combine the record of a job, or those of an array's tasks."""
    records = [job for job, _ in tasks]
    first, states, origin = records[0], Counter[str](), Provenance.parse(records[0].submit_line)
    for job, count in tasks:
        states[format_job_state(jobs.base_state(job))] += count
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
