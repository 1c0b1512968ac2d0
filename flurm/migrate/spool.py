"""Reading of job environments and `job_state` from slurmctld's StateSaveLocation. No RPC returns them.

Each batch job or array has a directory named after its ID and grouped by the ID's last digit: `hash.7/job.1027/`. The
file `script` is the submitted script. The file `environment` holds a 32-bit count in native byte order, followed by
that many NUL-terminated `NAME=value` strings.
"""

import struct
from pathlib import Path

_COUNT = struct.Struct("=I")


def is_slurm_state_directory(state_save_location: Path) -> bool:
    """Return whether a slurmctld uses, or has used, this directory as its StateSaveLocation."""
    try:
        return any(state_save_location.glob("hash.[0-9]"))
    except OSError:
        return False


def job_directory(state_save_location: Path, job_id: int) -> Path:
    """Return the directory with a job's files. Array tasks use the directory of the array's ID."""
    return state_save_location / f"hash.{job_id % 10}" / f"job.{job_id}"


def read_job_state(state_save_location: Path) -> bytes:
    """Return the contents of `job_state`, or empty bytes if it cannot be read.

    slurmctld writes this file every few seconds and at shutdown.
    """
    try:
        return (state_save_location / "job_state").read_bytes()
    except OSError:
        return b""


def read_environment(state_save_location: Path, job_id: int, script: bytes) -> tuple[bytes, ...] | None:
    """Return the environment that a job was submitted with, or None if it is missing or unreadable.

    Also return None if the stored script differs from `script`: the files then belong to another cluster or an earlier
    job.
    """
    directory = job_directory(state_save_location, job_id)
    try:
        if (directory / "script").read_bytes().rstrip(b"\0") != script.rstrip(b"\0"):
            return None
        return parse_environment((directory / "environment").read_bytes())
    except OSError:
        return None


def parse_environment(data: bytes) -> tuple[bytes, ...] | None:
    """Return the `NAME=value` entries of slurmctld's job `environment` file, or None if it is malformed."""
    if len(data) < _COUNT.size:
        return None
    (count,) = _COUNT.unpack_from(data)
    body = data[_COUNT.size :]
    items = body.removesuffix(b"\0").split(b"\0") if body else []
    if len(items) < count or (body and not body.endswith(b"\0")):
        return None
    return tuple(item for item in items[:count] if item)
