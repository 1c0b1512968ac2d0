"""Comparison of the accounting history with the jobs that were observed in the replicated state."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from flurm.accounting.history import schema
from flurm.accounting.store import AccountingStore
from flurm.core.records.jobs import Job

JobRows = list[dict[str, Any]]


def read_job_rows(store: AccountingStore) -> JobRows:
    """Return the rows that sacct would read, by job and submit time. Raises AccountingUnavailableError."""
    columns = [column for column in schema.jobs.c if column.name != "position"]
    query = schema.jobs.select().with_only_columns(*columns).order_by(*schema.jobs.primary_key)
    with store.flushed_database().reading() as connection:
        return [row._asdict() for row in connection.execute(query)]


def check_histories(histories: Mapping[str, JobRows], jobs: Mapping[int, Job]) -> Iterator[str]:
    """Yield a message for each error in the controllers' histories. `jobs` has the last record of every job."""
    first_member, first_rows = next(iter(histories.items()))
    for member, rows in histories.items():
        yield from (f"the accounting history of {member} {error}" for error in _check_rows(rows, jobs))
        for row, other in zip(rows, first_rows, strict=False):
            if row != other:
                fields = {name: (value, other[name]) for name, value in row.items() if value != other[name]}
                yield f"the accounting histories of {member} and {first_member} differ in job {row['jobid']}: {fields}"


def _check_rows(rows: JobRows, jobs: Mapping[int, Job]) -> Iterator[str]:
    """Check that each job has one row, plus one ended row per requeue, and that the last has its outcome."""
    rows_by_job = defaultdict(list)
    for row in rows:
        rows_by_job[row["jobid"]].append(row)
    if missing := sorted(jobs.keys() - rows_by_job.keys()):
        yield f"lacks jobs {missing[:10]}"
    if unknown := sorted(rows_by_job.keys() - jobs.keys()):
        yield f"has jobs {unknown[:10]}, which never existed"
    for job_id in sorted(jobs.keys() & rows_by_job.keys()):
        job, runs = jobs[job_id], rows_by_job[job_id]
        found = [(row["jobname"], row["restart_cnt"], row["end"] != schema.NEVER) for row in runs]
        expected = [
            (job.script.name, run, run < job.restarts or job.state.is_finished) for run in range(job.restarts + 1)
        ]
        if found != expected:
            yield f"has the (name, restart, ended) rows {found} for job {job_id} instead of {expected}"
        elif job.state.is_finished and runs[-1]["end_state"] != job.state:
            yield f"has state {runs[-1]['end_state']} for job {job_id}, which ended as {job.state.name}"
