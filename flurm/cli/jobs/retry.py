"""`flurm retry`: submit a failed job, or the failed tasks of an array, as a new job."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import fault_tolerance, job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_targets import array_task_ids
from flurm.client.named_jobs import find_job, find_job_to_stop
from flurm.client.rerun.resubmission import describe_fresh_start
from flurm.client.rerun.submission import Submission, fetch_submission_text
from flurm.client.sync.upload import confirm_snapshot
from flurm.slurm.provenance import RETRIES, Link, with_link
from protocol import messages as wire
from protocol.constants import JobState
from protocol.errno import Errno


@click.command("retry")
@config_option
@click.option("--cancelled", is_flag=True, help="Include cancelled tasks, such as those stopped by --max-failures.")
@click.option("--force", is_flag=True, help="Start a job that waits for a silent node again, under its own ID.")
@click.option("--parsable", is_flag=True, help="Print only the new job ID.")
@click.argument("name", metavar="JOB")
def command(config_path: Path | None, cancelled: bool, force: bool, parsable: bool, name: str) -> None:
    """Submit a failed job, or the failed tasks of a job array, as a new job.

    The new job has the same owner, script, environment and options, but no dependencies or begin time. A new cluster
    keeps them for seven days after the job ends (job_retention).

    A job that has lost a node waits until its old run is known to be gone. --force ends that wait and submits nothing.
    If the node is only cut off, both runs then execute at the same time.

    \b
    Examples:
      flurm retry 12
      flurm retry --cancelled '12_[1-100]'
    """
    with job_commands.connect(config_path) as controller:
        if force:
            _stop_waiting(find_job_to_stop(name, controller), controller, parsable)
            return
        name = find_job(name, controller)
        records = _fetch_ended_records(name, controller)
        original_id = records[0].array_job_id or records[0].job_id
        submission = _fetch_submission(original_id, controller)
        known = {task for job in records for task in array_task_ids(job)}
        if name == str(original_id) and (purged := submission.tasks - len(known)) > 0:
            job_commands.print_notice(f"the results of {purged} tasks have been purged; those tasks are left out")
        tasks = sorted({task for job in _select_failed(name, records, cancelled) for task in array_task_ids(job)})
        request = submission.build_request(tasks)
        request.submit_line = with_link(request.submit_line, Link(RETRIES, original_id))
        confirm_snapshot(request, controller)
        job_id = job_commands.submit_job(request, controller)
    retried = f"{original_id}_[{jobs.format_id_ranges(tasks)}]" if tasks else original_id
    click.echo(job_id if parsable else f"Submitted job {job_id} to retry {retried}")
    if not parsable and (notice := describe_fresh_start(name, records)):
        job_commands.print_notice(notice)


def _stop_waiting(name: str, controller: ControllerClient, parsable: bool) -> None:
    """Let a job or its array tasks start without word from their lost nodes. Raises CommandError if none waits."""
    if not (released := fault_tolerance.stop_waiting(job_monitor.fetch_job_records(name, controller), controller)):
        raise CommandError(f"job {name} is not waiting for a node that it has lost; see `flurm why {name}`")
    for job_id in map(jobs.format_job_id, released):
        click.echo(job_id if parsable else f"Job {job_id} no longer waits for its previous run")


def _fetch_ended_records(name: str, controller: ControllerClient) -> list[wire.JobInfo]:
    """Fetch the records of a batch job that has ended. Raises CommandError for any other job."""
    try:
        records = job_monitor.fetch_with_history(name, controller)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        raise CommandError(
            f"job {name} does not exist, or has been purged and its script is no longer stored"
        ) from None
    job_commands.require_ended_batch_job(name, records)
    return records


def _select_failed(name: str, records: list[wire.JobInfo], with_cancelled: bool) -> list[wire.JobInfo]:
    """Return the records to retry. Raises CommandError if there are none."""
    unsuccessful = [job for job in records if jobs.base_state(job) != JobState.COMPLETE]
    failed = [job for job in unsuccessful if with_cancelled or jobs.base_state(job) != JobState.CANCELLED]
    if len(failed) < len(unsuccessful):
        job_commands.print_notice("cancelled jobs and tasks are left out; --cancelled includes them")
    if not failed:
        raise CommandError(f"job {name} did not fail, so there is nothing to retry; `flurm rerun {name}` runs it again")
    return failed


def _fetch_submission(job_id: int, controller: ControllerClient) -> Submission:
    """Fetch what `flurm.bridge.jobs.resubmission` reports about a job. Raises CommandError or RpcError."""
    # Other controllers would ignore the flag and return the script, which could imitate the reply.
    fault_tolerance.require_support(controller, "`flurm retry`")
    if (text := fetch_submission_text(job_id, controller)) is None:
        raise CommandError(
            f"the script of job {job_id} is no longer stored, because the cluster keeps it only for job_retention "
            f"or MinJobAge after the job ends; `flurm rerun {job_id}` looks in its directory, if it had --sync"
        )
    return Submission.parse(text)
