"""The job whose files a `--from` names."""

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_targets import array_task_ids
from flurm.client.sync.expiry import directory_of
from flurm.slurm.state_names import format_job_state
from protocol.constants import JobState
from protocol.errno import Errno
from protocol.job_inputs import JobPath
from protocol.job_options import reported_inputs
from protocol.messages import JobInfo


def find_source(source: JobPath, controller: ControllerClient) -> JobInfo:
    """Return a job that has succeeded or still may, also if it has been purged. Raises CommandError or RpcError."""
    try:
        job = job_monitor.fetch_with_history(source.job, controller)[0]
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        raise CommandError(f"--from {source}: job {source.job} does not exist, or is no longer known") from None
    if job.user_id != controller.uid and controller.uid != 0:
        problem = "belongs to another user"
    elif (tasks := array_task_ids(job)) and "_" not in source.job:
        problem = f"is an array; name one of its tasks, as in {job.array_job_id}_{min(tasks)}:{source.path}"
    elif not jobs.is_finished(job):
        return job
    elif jobs.base_state(job) != JobState.COMPLETE:
        problem = f"has not succeeded: it is {format_job_state(jobs.base_state(job))}"
    elif directory_of(job) is None:
        problem = "has no directory of its own, because it was submitted without --sync"
    else:
        return job
    raise CommandError(f"--from {source}: job {source.job} {problem}")


def find_dependents(controller: ControllerClient, uid: int) -> dict[str, str]:
    """Return the jobs whose files a user's unfinished jobs need, each with one of those. Raises RpcError."""
    unfinished = (job for job in job_monitor.fetch_all_jobs(controller, uid) if not jobs.is_finished(job))
    return {
        source.job: jobs.format_job_id(job)
        for job in unfinished
        for source in reported_inputs(job.system_comment).from_jobs
    }
