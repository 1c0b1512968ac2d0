"""The removal of job directories (`flurm.node.job_directory`) once `job_directory_days` have passed.

The period starts when a controller says that the job has ended, and not when its run on this node did: the job may be
waiting for a retry, or be running elsewhere in the same directory on shared storage.
"""

from __future__ import annotations

import errno
import os
import random
import threading
import time
from collections.abc import Callable, Container
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from flurm.flurmd.allocation_check import has_job_ended
from flurm.flurmd.environment import NodeSystem
from flurm.flurmd.user_file_ops import request_file_op
from flurm.node import job_directory
from flurm.otp import OtpError
from flurm.util.threads import background_thread

MAX_QUERIES = 2000
"""The limit on the jobs that one sweep asks the controller about. They are chosen at random."""

log = structlog.get_logger(__name__)
_sweeping = threading.Lock()


def start_sweep(system: NodeSystem, active_ids: Container[int]) -> None:
    """Sweep this node's job directories in the background, if it has any and no sweep is in progress."""
    settings = system.env.settings
    spool_dir = Path(settings.spool_dir)

    def remove(entry: dict[str, Any]) -> int:
        return request_file_op(entry | {"do": "remove"}, system)[0]

    def run() -> None:
        if not _sweeping.acquire(blocking=False):
            return
        try:
            has_ended = partial(has_job_ended, system=system)
            sweep(spool_dir, settings.job_directory_s, time.time(), active_ids, has_ended, remove)
        except (OSError, OtpError) as error:
            log.error("cannot remove expired job directories", reason=str(error))
        finally:
            _sweeping.release()

    if (spool_dir / job_directory.RECORDS_DIR).is_dir():
        background_thread("removes expired job directories", run).start()


def sweep(
    spool_dir: Path, keep_s: int, now_s: float, active_ids: Container[int],
    has_ended: Callable[[int], bool | None], remove: Callable[[dict[str, Any]], int],
) -> None:  # fmt: skip
    """Note which jobs have ended, and remove the directories of those that ended `keep_s` ago, unless that is 0.

    `has_ended` returns None if no controller answers. `remove` returns an errno, or 0.
    """
    due = [
        entry
        for entry in job_directory.load_records(spool_dir)
        if entry["job_id"] not in active_ids and (entry["ended_s"] is None or 0 < keep_s <= now_s - entry["ended_s"])
    ]
    failing_users = set()
    for entry in random.sample(due, min(len(due), MAX_QUERIES)):
        if entry["uid"] in failing_users and entry["ended_s"] is not None:
            continue
        if (is_over := has_ended(entry["job_id"])) is None:
            return
        if not is_over or entry["ended_s"] is None:
            job_directory.save(spool_dir, entry | {"ended_s": now_s if is_over else None})
        elif error_number := remove(entry):
            log.warning("cannot remove an expired job directory", path=entry["path"], reason=os.strerror(error_number))
            if error_number == errno.ETIMEDOUT:  # One user's file server must not hold up the others.
                failing_users.add(entry["uid"])
        else:
            job_directory.forget(spool_dir, entry)
