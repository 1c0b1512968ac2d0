"""The conventions for the directory of a job with a code snapshot.

Standard library only.
"""

import re

MARKER_NAME = ".flurm-snapshot"
"""The file in a job directory that records which snapshot has been unpacked. It is never part of a snapshot."""
UNPACK_FAILED = 125
"""The exit code of a task whose snapshot could not be unpacked. `env` and container runtimes use it likewise."""
MISSING_DIRECTORY_TEXT = "so the job starts without your files"
"""Part of the note in the output of a job without a snapshot whose working directory is missing on its node."""


def job_directory_name(job: str, token: str) -> str:
    """Return the name of a job's directory. The random `token` tells apart jobs whose IDs a cluster has reused."""
    return f"job-{job}-{token}"


def find_job_directory(work_dir: str, job: str) -> str | None:
    """Return the directory of the job with this ID, such as "12" or "12_3", if `work_dir` lies in it."""
    match = re.match(f"(?s)(.*/{job_directory_name(re.escape(job), '[0-9a-f]{6}')})(/|$)", work_dir)
    return match[1] if match else None


def marker_text(digest: str, run: int) -> bytes:
    """Return the content of the marker file in a directory that has been filled for this run."""
    return f"{digest} {run}\n".encode()
