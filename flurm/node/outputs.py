"""Where the batch jobs of this node have written, for `flurm logs`; and the child that reads or adds to it as the user.

The spool has a note for each of the last jobs, which outlasts the job: whose it was, and its two files.
A second record identifies the files that the job really opened. Reads use the owner's permissions, so a third party
(an operator in the web UI) gets only what the job wrote to those files, or a file that every user may read anyway.
Standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
from pathlib import Path
from typing import Any

from flurm.node import spool
from flurm.node.output_file import describe, error, open_output
from flurm.node.task_files import complain, enter_directory, make_folder_of, writing

__all__ = [
    "add_complaint",
    "complaint",
    "note",
    "noted",
    "opened_file",
    "read_piece",
    "record_opened",
    "stale_before_ns",
]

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
    _write(spool_dir, str(plan["job_id"] % KEPT), record)


def record_opened(spool_dir: Path, plan: dict[str, Any], files: dict[str, list[int]]) -> None:
    """Record the files that a batch script opened, by stream, as `output_file.describe` lists them."""
    _write(spool_dir, f"{plan['job_id'] % KEPT}.opened", {**files, "name": plan["name"]})


def opened_file(spool_dir: Path, note: dict[str, Any], stream: str) -> list[int] | None:
    """Return the description of the file that the noted step opened for a stream, or None if it opened none."""
    record = spool.read_record(spool_dir / FOLDER, f"{note['job_id'] % KEPT}.opened")
    return record.get(stream) if record and record["name"] == note.get("name") else None


def _write(spool_dir: Path, name: str, record: dict[str, Any]) -> None:
    with contextlib.suppress(OSError):
        with contextlib.suppress(FileExistsError):
            (spool_dir / FOLDER).mkdir(0o700)
        if _is_ours(spool_dir):
            spool.write_record(f"{spool_dir}/{FOLDER}", name, record)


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
    directory = Path.cwd() if enter_directory(order["work_dir"]) else order["work_dir"]
    with open_output(str(Path(directory, order["path"])), order["uid"]) as file:
        if os.fstat(file.fd).st_mtime_ns < order["stale_before_ns"]:
            return
        initial_size, *identity = order.get("opened") or [0]
        is_original, offset = describe(file.fd)[1:] == identity, order["offset"]
        if file.has_foreign_link and not is_original:
            raise error(errno.ELOOP)
        if order.get("for_third_party") and not file.is_public:
            if not is_original:
                raise error(errno.EPERM)
            offset += initial_size  # The job may have been made to append to a private file.
        os.write(block, os.pread(file.fd, PIECE, offset))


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
