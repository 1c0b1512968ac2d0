"""The messages of commands about job output that cannot be read."""

import errno
import os

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.nodes import describe_unreachable
from flurm.client.output.paths import job_streams, stream_path
from flurm.client.output.sources import OutputFile
from flurm.portable.output_file import FOREIGN_LINK
from protocol.constants import JobState
from protocol.errno import Errno, errno_text
from protocol.messages.job_info import JobInfo

NOT_STARTED_ERRORS = (errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID)
"""Errors that flurmd returns before a job has started writing."""
_PERMANENT_ERRORS: dict[int, str] = {
    errno.ELOOP: FOREIGN_LINK,
    errno.ENOTDIR: "Slurm's slurmd cannot serve job output",
    Errno.ESLURM_USER_ID_MISSING: "the job belongs to another user",
}
"""Messages for errors after which the node will never serve the output."""


class OutputMissingError(CommandError):
    """The job's output file does not exist, for example because the job deleted it or never started."""

    def __init__(self, text: str, job: JobInfo) -> None:
        """Store the error message and the record of the job whose output file is missing."""
        super().__init__(text)
        self.job = job


def open_failure_message(job: JobInfo) -> str:
    """Explain that the script never ran because its files could not be opened, or return "" otherwise."""
    if job.exit_code != Errno.ESLURMD_IO_ERROR or not jobs.is_finished(job):
        return ""
    files = [f"write {path}" for path in dict.fromkeys(stream_path(job, stream) for stream in job_streams(job))]
    files += [f"read {job.std_in}"] if job.std_in not in (None, os.devnull) else []
    return f"the batch script did not run: node {job.batch_host} could not {' or '.join(files)}"


def is_forbidden(file: OutputFile) -> bool:
    """Return whether the output belongs to another user, and waiting will not make it readable."""
    is_denied_locally = any(item.node is None and item.number in (errno.EACCES, errno.EPERM) for item in file.failures)
    return is_denied_locally and file.failures[0].number in _PERMANENT_ERRORS and file.part.job.user_id != os.getuid()


def describe_earlier_run(file: OutputFile, controller: ControllerClient) -> str:
    """Say where the unreadable output of an earlier run is."""
    part = file.part
    if file.is_host_unreachable:
        return f"the output of run {part.run + 1} is in {part.path} on {describe_unreachable(controller, part.host)}"
    return f"cannot read {part.path}, the output of run {part.run + 1}, from node {part.host}"


def latest_run_error(job: JobInfo, file: OutputFile, controller: ControllerClient) -> CommandError:
    """Return the error for a job whose latest output neither its node nor this host could read."""
    name, part, on_node = jobs.format_job_id(job), file.part, file.failures[0].number
    local = next(failure for failure in file.failures if failure.node is None)
    if file.is_host_unreachable and local.number == errno.ENOENT:
        return CommandError(
            f"the output of job {name} is in {part.path} on {describe_unreachable(controller, part.host)}"
        )
    node_text = errno_text(on_node) if on_node == local.number else _PERMANENT_ERRORS.get(on_node, errno_text(on_node))
    text = f"cannot read {part.path} from node {part.host} ({node_text}) or locally ({local.text})"
    may_not_exist = local.number == errno.ENOENT and on_node in (*NOT_STARTED_ERRORS, errno.ENOTDIR)
    if may_not_exist and jobs.base_state(job) == JobState.CANCELLED:
        text = f"no output file found at {part.path}" if on_node in NOT_STARTED_ERRORS else text
        return OutputMissingError(f"job {name} was cancelled, possibly before its script started: {text}", job)
    return OutputMissingError(text, job) if on_node == errno.ENOENT else CommandError(text)
