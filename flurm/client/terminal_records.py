"""Escaping of the control characters in a response that a command may print on a terminal."""

from collections.abc import Iterator
from operator import attrgetter

from flurm.slurm.sanitize import transform_strings
from flurm.util.terminal_text import sanitize_text
from protocol.layout import iter_fields
from protocol.messages.job_info import JobInfo, JobInfoResponse
from protocol.schema import Record, string

_JOB_TEXTS = attrgetter(
    "job_resrcs.nodes", *{field.name for field in iter_fields(JobInfo.WIRE) if field.type is string}
)


def escape_response(response: Record) -> None:
    """Replace the control characters in all strings. The jobs of a lazy listing are escaped as they are decoded."""
    if isinstance(response, JobInfoResponse):
        jobs = map(_escape_job, response.jobs)
        response.jobs = jobs if isinstance(response.jobs, Iterator) else list(jobs)  # type: ignore[assignment]
    else:
        transform_strings(response, sanitize_text)


def _escape_job(job: JobInfo) -> JobInfo:
    if job.gres_detail_str or not "".join(filter(None, _JOB_TEXTS(job))).isprintable():
        transform_strings(job, sanitize_text)
    return job
