"""Where a user's cached snapshots are on a node, who writes one, and their removal.

    flurm-jobs/job-12_3-5f3a9c/                  the directory of an array task
    flurm-jobs/.snapshots-UID/job-12-5f3a9c      the `array_cache` of its array, or an empty file until that is saved

A file is deleted with any directory of its array, and to make room for a newer one. The cache only saves time, so a job
never fails because of it.
"""

import contextlib
import errno
import fcntl
import os
import re
import stat
import time
from collections.abc import Iterator
from pathlib import Path

MAX_FILES, MAX_BYTES = 16, 1 << 30
"""The limits for one user."""
WAIT_S, POLL_INTERVAL_S = 30.0, 0.02
_TASK_ID = re.compile("_[0-9]+")


def locate(directory: Path, *, creates_parent: bool = False) -> Path:
    """Return the file for the array of a task's directory. Raises OSError, also if another user could change it."""
    return private_sibling(directory, ".snapshots", creates=creates_parent) / _TASK_ID.sub("", directory.name)


def private_sibling(directory: Path, stem: str, *, creates: bool) -> Path:
    """Return a directory beside a job's that only its user can enter. Raises OSError."""
    root = directory.parent / f"{stem}-{os.geteuid()}"
    if creates and not os.access(root, os.F_OK):
        root.mkdir(0o700, parents=True, exist_ok=True)
    info = root.lstat()
    if info.st_uid != os.geteuid() or not stat.S_ISDIR(info.st_mode) or info.st_mode & 0o077:
        raise OSError(errno.EPERM, "it is not a private directory of the job's user", str(root))
    return root


@contextlib.contextmanager
def take_turn(directory: Path) -> Iterator[None]:
    """Let the first task of an array run a block while the others wait. It may be suspended, so the wait is limited."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            path = locate(directory, creates_parent=True)
            try:
                fcntl.flock(stack.enter_context(path.open("xb", buffering=0)), fcntl.LOCK_EX)
                make_room(path, 0)
            except FileExistsError:
                _await_first_task(path)
        yield


def _await_first_task(path: Path) -> None:
    deadline_s = time.monotonic() + WAIT_S
    with path.open("rb", buffering=0) as file:
        while time.monotonic() < deadline_s:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                return
            time.sleep(POLL_INTERVAL_S)


def make_room(path: Path, size: int) -> None:
    """Delete the user's oldest files until a file of this size fits within the limits. Raises OSError."""
    others = []
    for other in path.parent.iterdir():
        with contextlib.suppress(FileNotFoundError):
            others += [(other.lstat(), other)] if other != path else []
    others.sort(key=lambda pair: pair[0].st_mtime_ns, reverse=True)
    for count, (info, other) in enumerate(others, 2):
        size += info.st_size
        if count > MAX_FILES or size > MAX_BYTES:
            other.unlink(missing_ok=True)


def remove(directory: Path) -> None:
    """Delete the file for the array of a job's directory, if there is one. A later task would save it again."""
    with contextlib.suppress(OSError):
        locate(directory).unlink()
