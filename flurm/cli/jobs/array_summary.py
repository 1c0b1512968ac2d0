"""The summary of an array that `flurm show` and `flurm why` print."""

import click

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.job_targets import array_task_ids
from protocol.errno import Errno
from protocol.messages import JobInfo


def is_summarized(name: str, records: list[JobInfo]) -> bool:
    """Return whether the records are several tasks, and either a whole array or all finished."""
    has_many = sum(len(array_task_ids(job)) for job in records[:2]) > 1
    return has_many and (name.isdecimal() or all(map(jobs.is_finished, records)))


def format_summary(name: str, records: list[JobInfo]) -> str:
    """Describe the tasks by state, and the causes of failing and waiting."""
    from flurm.client.sweeps.summary import summarize_records  # Slow to import.

    return summarize_records(records).format(name)


def show_if_array(name: str, live: list[JobInfo], controller: ControllerClient) -> bool:
    """If `name` is an array's ID, print its summary and where to find more. Return whether it is. Raises RpcError.

    `live` are the records that the controller still has of the job.
    """
    if not name.isdecimal():
        return False
    try:
        records = job_monitor.fetch_all_tasks(name, controller, job_monitor.fetch_with_history(name, controller, live))
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        return False
    if not is_summarized(name, records):
        return False
    click.echo(format_summary(name, records))
    first = min(task for job in records for task in array_task_ids(job))
    click.echo(f"`flurm show {name}_{first}` has the details of a task, and `flurm results {name}` lists them all.")
    return True
