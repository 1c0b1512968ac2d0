"""The age of job directories (`flurm.node.job_directory`), and their removal if `job_directory_days` is set.

The age counts from when a controller says that the job has ended, and not when its run on this node did: the job may be
waiting for a retry, or be running elsewhere in the same directory on shared storage. A requeue restarts it, so the node
keeps asking until the job has been purged.
"""

import contextlib
import errno
import json
import os
import random
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Container, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from flurm.node import job_directory
from flurm.node.daemon.allocation_check import JobPhase, query_job_phase
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op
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
            query_phase = partial(query_job_phase, system=system)
            sweep(spool_dir, settings.job_directory_s, time.time(), active_ids, query_phase, remove)
        except (OSError, OtpError) as error:
            log.error("cannot remove expired job directories", reason=str(error))
        finally:
            _sweeping.release()

    if (spool_dir / job_directory.RECORDS_DIR).is_dir():
        background_thread("removes expired job directories", run).start()


def sync_directories(system: NodeSystem, names: Iterable[str]) -> list[str]:
    """Make job directories durable, each as its user, and return those that are."""
    spool_dir, synced = Path(system.env.settings.spool_dir), []
    by_owner = defaultdict[tuple[int, int, tuple[int, ...]], dict[str, str]](dict)
    for name in names:
        if record := job_directory.load_record(spool_dir, name):
            by_owner[record["uid"], record["gid"], tuple(record["gids"])][name] = record["path"]
        else:
            synced.append(name)
    for (uid, gid, gids), paths in by_owner.items():
        request = {"do": "sync", "uid": uid, "gid": gid, "gids": gids}
        with contextlib.suppress(OSError, OtpError):  # It is tried again.
            synced += [] if request_file_op(request, system, json.dumps([*paths.values()]).encode())[0] else paths
    return synced


def sweep(
    spool_dir: Path,
    keep_s: int,
    now_s: float,
    active_ids: Container[int],
    query_phase: Callable[[int], JobPhase | None],
    remove: Callable[[dict[str, Any]], int],
) -> None:
    """Note which jobs have ended, and remove the directories of those that ended `keep_s` ago, unless that is 0.

    `query_phase` returns None if no controller answers. `remove` returns an errno, or 0.
    """

    def has_expired(entry: dict[str, Any]) -> bool:
        return entry["ended_s"] is not None and 0 < keep_s <= now_s - entry["ended_s"]

    due = [
        entry
        for entry in job_directory.load_records(spool_dir)
        if entry["job_id"] not in active_ids and (not entry.get("is_purged") or has_expired(entry))
    ]
    failing_users = set()
    for entry in random.sample(due, min(len(due), MAX_QUERIES)):
        if entry["uid"] in failing_users and has_expired(entry):
            continue
        if (phase := query_phase(entry["job_id"])) is None:
            return
        if phase is JobPhase.ACTIVE or not has_expired(entry):
            note_phase(spool_dir, entry, phase, now_s)
        elif error_number := remove(entry):
            log.warning("cannot remove an expired job directory", path=entry["path"], reason=os.strerror(error_number))
            if error_number == errno.ETIMEDOUT:  # One user's file server must not hold up the others.
                failing_users.add(entry["uid"])
        else:
            job_directory.forget(spool_dir, entry)


def note_phase(spool_dir: Path, entry: dict[str, Any], phase: JobPhase, now_s: float) -> dict[str, Any]:
    """Store in a directory's record whether and since when its job has ended, and return the record."""
    ended_s = None if phase is JobPhase.ACTIVE else now_s if entry["ended_s"] is None else entry["ended_s"]
    updated = entry | {"ended_s": ended_s, "is_purged": phase is JobPhase.PURGED}
    try:
        if updated != entry:
            job_directory.save(spool_dir, updated)
    except OSError as error:  # A full disk must not prevent the deletions that would free it.
        log.warning("cannot update the record of a job directory", path=entry["path"], reason=error.strerror)
    return updated
