"""Where the batch jobs of this node have written, for `flurm logs`; and the child that reads or adds to it as the user.

The spool has a note for each of the last jobs, which outlasts the job: whose it was, and its two files.
Standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import time
from pathlib import Path
from typing import Any

from flurm.node import spool
from flurm.node.task_files import complain, enter_directory, make_folder_of, writing

__all__ = ["add_complaint", "complaint", "note", "noted", "read_piece", "stale_before_ns"]

FOLDER = "outputs"
KEPT = 10_000
"""A note takes the place of that of the job whose number is lower by this."""
PIECE = 1 << 20
OPENED_WITHIN_S = 5.0
"""So long after its start a script is taken to have opened its files, whatever the clock of their server says."""


def note(spool_dir: Path, plan: dict[str, Any]) -> None:
    """Notes the files of a batch step. A job runs without the note too."""
    record = {name: plan[name] for name in ("name", "job_id", "uid", "gid", "gids", "work_dir", "stdout")}
    record["stderr"] = plan["stderr"] or plan["stdout"]
    with contextlib.suppress(OSError):
        if not _is_ours(spool_dir):
            (spool_dir / FOLDER).mkdir(0o700)
        spool.write_record(f"{spool_dir}/{FOLDER}", str(plan["job_id"] % KEPT), record)


def noted(spool_dir: Path, job_id: int) -> dict[str, Any] | None:
    """The note of a job; None where its script has not run here lately."""
    record = spool.read_record(spool_dir / FOLDER, str(job_id % KEPT)) if _is_ours(spool_dir) else None
    return record if record is not None and record["job_id"] == job_id else None


def stale_before_ns(spool_dir: Path, note: dict[str, Any]) -> int:
    """While a job has yet to open its files, when it came here: what was written before that is an earlier job's, and
    about to be cut off. Else 0."""
    step = spool_dir / note.get("name", "")
    with contextlib.suppress(FileNotFoundError):
        if (step / spool.STATUS).exists() or time.time() - (step / spool.STARTED).stat().st_mtime > OPENED_WITHIN_S:
            return 0
    with contextlib.suppress(FileNotFoundError):
        return (step / spool.PLAN).stat().st_mtime_ns
    return 0


def read_piece(order: dict[str, Any], block: int) -> None:
    """Copies a piece of a file into `block`. Raises OSError, also for a pipe or a device: what is read is gone."""
    enter_directory(order["work_dir"])
    found = Path(order["path"]).stat()
    if not stat.S_ISREG(found.st_mode):
        raise OSError(errno.ESPIPE, os.strerror(errno.ESPIPE))
    if found.st_mtime_ns < order["stale_before_ns"]:
        return
    handle = os.open(order["path"], os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
    os.write(block, os.pread(handle, PIECE, order["offset"]))


def complaint(plan: dict[str, Any], text: str) -> dict[str, Any]:
    """The order that says something in the error output of a batch step which will not begin."""
    order = {name: plan[name] for name in ("uid", "gid", "gids", "umask", "work_dir")}
    return order | {"do": "complain", "path": plan["stderr"] or plan["stdout"], "text": text}


def add_complaint(order: dict[str, Any], block: int) -> None:
    """What the file holds stays: the job's next run may be writing to it. Raises OSError."""
    enter_directory(order["work_dir"])
    make_folder_of(order["path"])
    handle = os.open(order["path"], writing({"append": True}) | os.O_NONBLOCK | os.O_NOCTTY, 0o666)
    complain(handle, order["text"], "slurmstepd")


def _is_ours(spool_dir: Path) -> bool:
    """A note says as whom a file is read, so none counts that was put there while the spool was somebody else's."""
    try:
        return os.lstat(f"{spool_dir}/{FOLDER}").st_uid == os.geteuid()
    except FileNotFoundError:
        return False
