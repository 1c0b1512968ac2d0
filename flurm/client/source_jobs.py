"""The job whose files a `--from` names."""

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_targets import array_task_ids
from flurm.client.named_jobs import find_job
from flurm.client.options import ParsedOptions
from flurm.client.sync.expiry import directory_of
from flurm.slurm.state_names import format_job_state
from protocol import state_filters
from protocol.constants import JobState
from protocol.errno import Errno
from protocol.job_inputs import MAX_SOURCE_TASKS, NOT_STARTED, NOW_ADVICE, JobPath
from protocol.job_options import reported_inputs
from protocol.messages import JobInfo


def with_source_ids(given: ParsedOptions, controller: ControllerClient) -> ParsedOptions:
    """Replace the name in each `--from NAME:PATH` by the ID of that job. Raises CommandError or RpcError."""

    def resolve(text: str) -> str:
        job, colon, paths = text.partition(":")
        return f"{find_job(job, controller)}:{paths}" if colon else text

    return [(name, resolve(value) if name == "from" and value else value) for name, value in given]


def list_sources(source: JobPath, controller: ControllerClient) -> list[JobPath]:
    """Check a source, and return it, or one for each task if it is an array. Raises CommandError or RpcError."""
    records = _fetch_usable(source, controller)
    if source.job != str(records[0].array_job_id):
        return [source]
    if len(tasks := sorted({task for job in records for task in array_task_ids(job)})) > MAX_SOURCE_TASKS:
        raise CommandError(
            f"--from {source}: job {source.job} has more than {MAX_SOURCE_TASKS} tasks; name one of them"
        )
    return [source._replace(job=f"{source.job}_{task}", target=f"{source.place}/{task}") for task in tasks]


def find_source(source: JobPath, controller: ControllerClient) -> JobInfo:
    """Return a job that can give files or still may, also if it has been purged. Raises CommandError or RpcError."""
    return _fetch_usable(source, controller)[0]


def _fetch_usable(source: JobPath, controller: ControllerClient) -> list[JobInfo]:
    try:
        records = job_monitor.fetch_all_tasks(source.job, controller)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        raise CommandError(f"--from {source}: job {source.job} does not exist, or is no longer known") from None
    for job in records:
        if problem := _find_problem(job, source, controller):
            raise CommandError(f"--from {source}: job {jobs.format_job_id(job)} {problem}")
    return records


def _find_problem(job: JobInfo, source: JobPath, controller: ControllerClient) -> str:
    state = jobs.base_state(job)
    if job.user_id != controller.uid and controller.uid != 0:
        return "belongs to another user"
    if not jobs.has_ended(job) and source.needs_success:
        return ""
    if jobs.is_pending(job) and not job.restart_cnt:
        return NOT_STARTED
    if source.needs_success and state != JobState.COMPLETE:
        return f"has not succeeded: it is {format_job_state(state)}; {NOW_ADVICE}"
    return "" if directory_of(job) else "has no directory of its own, because it had no --sync or never started"


def find_dependents(controller: ControllerClient, uid: int) -> dict[str, str]:
    """Return the jobs and arrays whose files a user's unfinished jobs need, each with one of those. Raises RpcError."""
    dependents: dict[str, str] = {}
    for job in job_monitor.fetch_all_jobs(controller, uid, state_filters.UNFINISHED):
        if not jobs.is_finished(job):
            inputs = reported_inputs(job.system_comment)
            sources = [source.job for source in inputs.from_jobs]
            if inputs.continues:
                earlier = inputs.continues.job_id
                sources += [f"{earlier}_{task}" for task in array_task_ids(job)] or [str(earlier)]
            dependents |= dict.fromkeys(sources, jobs.format_job_id(job))
    return dependents
