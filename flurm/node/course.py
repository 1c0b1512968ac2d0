"""What the jobs of this node have used over time, for their pages. Standard library only.

The spool has a file for each of the last jobs, which outlasts the job. Each of its steps adds a line now and then, the
more seldom the older it is: from when to when, the milliseconds of CPU time in between, and the bytes of memory then.
A step runs without it too, and one that ends before its tasks are first looked at writes nothing.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from pathlib import Path

__all__ = ["Course", "read"]

FOLDER = "usage"
KEPT, LARGEST = 1000, 128 << 10
"""Files, and the bytes of one: those of a step that runs for a month take a tenth."""
SHARE_OF_AGE = 1 / 30


class Course:
    """Of one step."""

    def __init__(self, spool_dir: Path, job_id: int) -> None:
        self._spool_dir, self._name = spool_dir, str(job_id)
        self._began_s = self._noted_s = time.time()
        self._cpu_ms = self._memory = 0

    def note(self, cpu_ms: int, memory: int) -> None:
        """Take in the CPU time of its tasks so far, and the memory that they hold."""
        now_s, self._memory = time.time(), max(self._memory, memory)
        if now_s - self._noted_s < SHARE_OF_AGE * (now_s - self._began_s):
            return
        line = f"{self._noted_s:.1f} {now_s:.1f} {cpu_ms - self._cpu_ms} {self._memory}\n"
        self._noted_s, self._cpu_ms, self._memory = now_s, cpu_ms, 0
        with contextlib.suppress(OSError), _folder(self._spool_dir) as folder:
            with open(os.open(self._name, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600, dir_fd=folder), "ab") as file:
                if (size := file.tell()) < LARGEST:
                    file.write(line.encode())
            if not size:
                _forget_the_oldest(folder)


def read(spool_dir: Path, job_id: int) -> bytes:
    """The lines of a job; none where it has not run here lately."""
    try:
        with _folder(spool_dir) as folder, open(os.open(str(job_id), os.O_RDONLY, dir_fd=folder), "rb") as file:
            return file.read(2 * LARGEST)
    except OSError:
        return b""


@contextlib.contextmanager
def _folder(spool_dir: Path) -> Iterator[int]:
    """Raises OSError, also for one that was put there while the spool was somebody else's."""
    with contextlib.suppress(FileExistsError):
        (spool_dir / FOLDER).mkdir(0o700)
    folder = os.open(spool_dir / FOLDER, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(folder).st_uid != os.geteuid():
            raise PermissionError
        yield folder
    finally:
        os.close(folder)


def _forget_the_oldest(folder: int) -> None:
    if len(names := os.listdir(folder)) > KEPT:
        names.sort(key=lambda name: os.stat(name, dir_fd=folder).st_mtime_ns)
        for name in names[: len(names) - KEPT * 9 // 10]:
            os.unlink(name, dir_fd=folder)
