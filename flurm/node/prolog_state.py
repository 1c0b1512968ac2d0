"""Records of completed prologs, so that a restarted flurmd does not rerun one during its job.

A record stays in the spool from the end of the prolog to the end of the job. Spooled steps are not enough, because a
job has none between two sruns. A record is valid for one run of the job and one boot. Losing it only makes the prolog
run again.
"""

import contextlib
import os
from collections.abc import Mapping
from typing import Any

from flurm.node import spool
from flurm.portable.machine import boot_id

RECORDS_DIR = "prologs"


def mark_done(spool_dir: str, job_id: int, environment: Mapping[str, str]) -> None:
    """Record that the job's prolog succeeded, or that the job started with no prolog configured."""
    with contextlib.suppress(OSError):
        os.makedirs(f"{spool_dir}/{RECORDS_DIR}", 0o700, exist_ok=True)  # noqa: PTH103
        spool.write_record(f"{spool_dir}/{RECORDS_DIR}", str(job_id), _build_record(environment))


def has_run(spool_dir: str, job_id: int, environment: Mapping[str, str]) -> bool:
    """Return whether the prolog has run for this run of this job.

    The environment is compared because a reinitialised cluster reuses job IDs. 22.05 credentials lack the start time.
    """
    record = _load_record(spool_dir, job_id)
    return record is not None and all(
        record.get(name, value) == value for name, value in _build_record(environment).items()
    )


def job_owner(spool_dir: str, job_id: int) -> int | None:
    """Return the UID of a job whose prolog has run, or None if there is no record."""
    uid = (_load_record(spool_dir, job_id) or {}).get("SLURM_JOB_UID")
    return None if uid is None else int(uid)


def discard(spool_dir: str, job_id: int) -> None:
    """Delete the spool record that a job's prolog has run, once the job has ended on this node."""
    with contextlib.suppress(OSError):
        os.unlink(f"{spool_dir}/{RECORDS_DIR}/{job_id}")  # noqa: PTH108


def _load_record(spool_dir: str, job_id: int) -> dict[str, Any] | None:
    """Return the spool record that a job's prolog has run during the current boot, or None."""
    try:
        record = spool.read_record(f"{spool_dir}/{RECORDS_DIR}", str(job_id))
    except OSError:
        return None
    return record if record is not None and record.get("boot") == boot_id() else None


def _build_record(environment: Mapping[str, str]) -> dict[str, Any]:
    """Return the boot ID and the prolog variables that identify one run of a job."""
    identifying = ("SLURM_JOB_RESTART_COUNT", "SLURM_JOB_UID", "SLURM_JOB_START_TIME")
    return {"boot": boot_id()} | {name: environment[name] for name in identifying if name in environment}
