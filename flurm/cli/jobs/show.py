"""`flurm show`: a wrapper around `scontrol show job` that also knows purged jobs."""

import json
import re
import time
from functools import partial
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs import job_details
from flurm.cli.jobs.array_summary import show_if_array
from flurm.client import job_monitor
from flurm.client.cancelled_array_tasks import PLACEHOLDER_JOB_ID
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.job_targets import array_task_ids, filter_by_target, parse_job_target
from flurm.client.named_jobs import find_job, is_name
from flurm.client.parallel_queries import start_query
from flurm.client.purged_jobs import fetch_finished_history, fetch_retained_records
from flurm.client.scontrol.show import choose_job_version
from flurm.client.scontrol.show_job import format_job
from flurm.client.sync.expiry import describe_directories
from flurm.config.discovery import has_lab_defaults
from flurm.util.terminal_text import sanitize_text
from protocol.errno import Errno
from protocol.messages import JobInfo

MAX_WITH_COPIES = 20
"""The number of an array's tasks for whose copies the nodes are asked."""
_SINGLE_ID = re.compile(r"[1-9][0-9]{0,8}(?:[_+][0-9]{1,6})?")


@click.command("show")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON for the job or each task, with times in seconds.")
@click.argument("job")
def command(config_path: Path | None, as_json: bool, job: str) -> int:
    """Show the details of a job, in the format of `scontrol show job`.

    Unlike scontrol, this command still knows a job for seven days after its end on a new cluster (job_retention).
    For your own jobs, it adds the command, the git commit, and the jobs that it follows or that retry or continue it.
    For a job with --sync, it adds the job's directory and whether that expires (job_directory_days). It also says
    which nodes have the second copies of the directory and of the output, and when they were made.

    For the ID of an array, it counts the tasks by state and the failures by cause instead.

    \b
    Example:
      flurm show 12
    """
    if as_json or is_name(job):
        with job_commands.connect(config_path) as controller:
            job = find_job(job, controller)
            if as_json:
                click.echo(json.dumps(job_details.to_json(job, controller), indent=2))
                return 0
    # scontrol does not accept ranges such as 12_[3-5], which squeue prints for pending array tasks.
    is_range, records, directories, copies, origin = "[" in job, [], {}, {}, ""
    if is_range or _SINGLE_ID.fullmatch(job):
        with job_commands.connect(config_path) as controller:
            choose_job_version(controller)
            if (found := _fetch_or_summarize(job, controller, is_range=is_range)) is None:
                return 0
            records = found
            get_directories = start_query(controller, partial(describe_directories, records, controller))
            get_origin = start_query(controller, lambda: _describe_origin(records[0], controller) if records else "")
            copies = {record.job_id: _describe_copies(record, controller) for record in records[:MAX_WITH_COPIES]}
            directories, origin = get_directories(), get_origin()
    if not records:
        return job_commands.run_slurm_command(config_path, "scontrol", "show", "job", job)
    if not (records := [record for record in records if record.job_id != PLACEHOLDER_JOB_ID]):
        raise click.ClickException(f"job {job} was cancelled while pending, so no details were recorded")
    for record in sorted(records, key=array_task_ids):
        text = format_job(record, time.time(), one_line=False, details=False, threads={})
        for line in filter(None, [directories.get(record.job_id), *copies.get(record.job_id, ())]):
            text = text.replace("\n   WorkDir=", f"\n   {line}\n   WorkDir=", 1)
        click.echo(text.replace("\n   WorkDir=", f"{origin}\n   WorkDir=", 1), nl=False)
    return 0


def _describe_copies(job: JobInfo, controller: ControllerClient) -> list[str]:
    if not _may_have_copies(job, controller) or controller.uid not in (0, job.user_id):
        return []
    from flurm.client.copies import describe_copies  # Slow to import.

    return describe_copies(job, controller)


def _may_have_copies(job: JobInfo, controller: ControllerClient) -> bool:
    return bool(job.batch_flag and (job.batch_host or job.restart_cnt)) and has_lab_defaults(controller.config)


def _fetch_or_summarize(name: str, controller: ControllerClient, *, is_range: bool) -> list[JobInfo] | None:
    """Fetch the records of a job or a task range. Return [] to leave it to scontrol.

    For an array, print its summary and return None.
    """
    try:
        records = job_monitor.fetch_job_records(name, controller)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        if show_if_array(name, [], controller):
            return None
        target = parse_job_target(name)
        records = filter_by_target(fetch_retained_records(target.job_id, controller), target)
        if not records:
            _mention_directories(
                filter_by_target(fetch_finished_history(target.job_id, controller), target), controller
            )
        if is_range and not records:
            raise
        return records
    return None if show_if_array(name, records, controller) else records


def _describe_origin(job: JobInfo, controller: ControllerClient) -> str:
    """Return the lines with a job's command and commit, which only its owner gets, each after a line break."""
    command, git, link = job_details.fetch_origin(job, controller)
    lines = [f"SubmitLine={command}"] if command else []
    if git:
        lines.append(f"GitCommit={git.commit} GitBranch={git.branch} GitModified={'Yes' if git.is_modified else 'No'}")
    if links := job_details.format_links(job, link, controller):
        lines.append(links)
    return "".join(f"\n   {sanitize_text(line)}" for line in lines)


def _mention_directories(records: list[JobInfo], controller: ControllerClient) -> None:
    """Describe the directories of jobs that only accounting still knows. They outlast `job_retention`."""
    for line in describe_directories(records, controller).values():
        job_commands.print_notice(f"the job's details are no longer stored; {line}")
