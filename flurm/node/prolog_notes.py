"""For which jobs the prolog has run on this node, so that a later daemon does not run it under their feet.

The spool has a note for each, from the end of its prolog to its own. The job's steps do not tell: between two sruns
none is here. A note holds for one run of the job and one boot of the machine. Without it the prolog only runs again.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from typing import Any

from flurm.node import spool
from flurm.portable.machine import boot_id

__all__ = ["FOLDER", "forget", "has_run", "note", "owner"]

FOLDER = "prologs"


def note(spool_dir: str, job_id: int, environment: Mapping[str, str]) -> None:
    """Notes that a prolog with this environment has ended well, or that the job has begun where there was none."""
    with contextlib.suppress(OSError):
        os.makedirs(f"{spool_dir}/{FOLDER}", 0o700, exist_ok=True)  # noqa: PTH103
        spool.write_record(f"{spool_dir}/{FOLDER}", str(job_id), _record(environment))


def has_run(spool_dir: str, job_id: int, environment: Mapping[str, str]) -> bool:
    """Whether it has for this very job: a cluster that begins anew gives its number to another. Credentials of 22.05
    do not tell when a job has started."""
    noted = _noted(spool_dir, job_id)
    return noted is not None and all(noted.get(name, value) == value for name, value in _record(environment).items())


def owner(spool_dir: str, job_id: int) -> int | None:
    """The user of the job for which it has run; None where it has not."""
    uid = (_noted(spool_dir, job_id) or {}).get("SLURM_JOB_UID")
    return None if uid is None else int(uid)


def forget(spool_dir: str, job_id: int) -> None:
    """The job is over here."""
    with contextlib.suppress(OSError):
        os.unlink(f"{spool_dir}/{FOLDER}/{job_id}")  # noqa: PTH108


def _noted(spool_dir: str, job_id: int) -> dict[str, Any] | None:
    try:
        noted = spool.read_record(f"{spool_dir}/{FOLDER}", str(job_id))
    except OSError:
        return None
    return noted if noted is not None and noted.get("boot") == boot_id() else None


def _record(environment: Mapping[str, str]) -> dict[str, Any]:
    telling = ("SLURM_JOB_RESTART_COUNT", "SLURM_JOB_UID", "SLURM_JOB_START_TIME")
    return {"boot": boot_id()} | {name: environment[name] for name in telling if name in environment}
