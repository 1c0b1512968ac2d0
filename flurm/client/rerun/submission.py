"""A job's submission as `flurm.bridge.jobs.resubmission` reports it, and the form that its node keeps."""

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.unpacking import submission_files
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.job_directory import job_of_directory
from protocol.job_variables import SHELL_NAMES_KEY
from protocol.messages.job_info import BatchScript, JobIdRequest
from protocol.messages.job_submit import JobDescription


class Submission(NamedTuple):
    """The fields of a job's description that are set, and the size and throttle of its array."""

    description: dict[str, Any]
    tasks: int
    max_running: int
    shell_names: Sequence[str] = ()
    """The variables whose values have expired."""

    @classmethod
    def parse(cls, text: str | bytes) -> Submission:
        """Decode the controller's reply. Raises ValueError."""
        try:
            fields = json.loads(text)
            JobDescription(**fields["description"])
            return cls(fields["description"], fields["tasks"], fields["max_running"], fields.get(SHELL_NAMES_KEY, ()))
        except (KeyError, TypeError) as error:
            raise ValueError(f"it is not the record of a submission: {error}") from None

    def build_request(self, tasks: list[int]) -> JobDescription:
        """Return the description that submits the job again, or these tasks of an array."""
        request = JobDescription(**self.description)
        request.alloc_sid = os.getsid(0)
        if tasks:
            request.array_inx = jobs.format_id_ranges(tasks) + (f"%{self.max_running}" if self.max_running else "")
        return request


def fetch_submission_text(job_id: int, controller: ControllerClient) -> str | None:
    """Ask a FLURM controller for a job's submission. Return None if it is no longer stored. Raises RpcError."""
    request = JobIdRequest(job_id=job_id, show_flags=int(ShowFlag.SUBMISSION))
    try:
        return controller.fetch(BatchScript, MessageType.REQUEST_BATCH_SCRIPT, request).data
    except RpcError as error:
        if error.number not in (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_JOB_SCRIPT_MISSING):
            raise
        return None


def keep_submission(directory: Path, controller: ControllerClient) -> bytes:
    """Store a job's submission beside its directory, where it outlasts `job_retention`. Raises OSError or RpcError.

    Return what was written, which is nothing if it was stored already.
    """
    if submission_files.exists(directory):
        return b""
    job_id = int(job_of_directory(directory.name).partition("_")[0])
    text = fetch_submission_text(job_id, controller)
    return submission_files.save(directory, text.encode()) if text else b""
