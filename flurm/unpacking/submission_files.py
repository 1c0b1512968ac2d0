"""The submission that a node keeps beside a job's directory, for `flurm rerun` and the parameters of a sweep.

    flurm-jobs/job-12-5f3a9c/                     the job's directory, which its owner may pack or share
    flurm-jobs/.submissions-UID/job-12-5f3a9c     its submission, without the values of the submitter's shell

A copy of the directory has the file as its entry `SUBMISSION_NAME`. Releases up to 0.4.0 kept a file of that name in
the directory itself, with all variables. Functions run as the job's user.
"""

import contextlib
import json
import os
from pathlib import Path
from typing import Any

from flurm.unpacking import cache_files
from flurm.util.atomic_write import replace_file
from protocol.job_directory import SUBMISSION_NAME
from protocol.job_variables import without_shell_values


def locate(directory: Path, *, creates_parent: bool = False) -> Path:
    """Return the file for a job's directory. Raises OSError, also if another user could change it."""
    return cache_files.private_sibling(directory, ".submissions", creates=creates_parent) / directory.name


def exists(directory: Path) -> bool:
    """Return whether a directory's submission is stored. A power failure may have left the file empty."""
    try:
        return locate(directory).stat().st_size > 0
    except OSError:
        return False


def save(directory: Path, submission: bytes) -> bytes:
    """Store a submission without the shell's values, and return what was stored. Raises OSError or ValueError."""
    replace_file(locate(directory, creates_parent=True), lasting := without_shell_values(submission), mode=0o600)
    return lasting


def find(directory: Path) -> Path | None:
    """Return a directory's file, which is made from that of an earlier release if needed. Raises OSError."""
    if not exists(directory):
        try:
            old_fd = os.open(directory / SUBMISSION_NAME, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            with open(old_fd, "rb") as old:
                save(directory, old.read())
        except FileNotFoundError, NotADirectoryError, ValueError:  # No rerun could use a damaged one either.
            return None
    return locate(directory)


def remove(directory: Path) -> None:
    """Delete the file for a job's directory, if there is one."""
    with contextlib.suppress(OSError):
        locate(directory).unlink()


def move_out(request: dict[str, Any], block_fd: int) -> None:
    """Take the files of earlier releases out of the directories that `block_fd` lists in JSON. Raises OSError."""
    failure = None
    for path in json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0)):
        try:
            _move_out(Path(path))
        except OSError as error:
            failure = error
    if failure:
        raise failure


def _move_out(directory: Path) -> None:
    if not os.path.lexists(old := directory / SUBMISSION_NAME):
        return
    if path := find(directory):
        for written in (path, path.parent, path.parent.parent):  # The new file must survive before the old one goes.
            fd = os.open(written, os.O_RDONLY)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)
    cache_files.remove(directory)  # It has the same text.
    old.unlink()
