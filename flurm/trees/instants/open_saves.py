"""Whether some processes are in the middle of a save, from their open files alone. It needs no watcher."""

import contextlib
import math
import os
import time
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from flurm.trees.instants.open_files import LARGE_BYTES, Access, Role, Timing, find_open_files, read_start, role_of

TIMING = Timing()
MAX_LISTED = 1000
NEXT_FILE_S = 0.5
"""How long after one file of a save the next may be opened."""


def list_open_for_writing(pids: Iterable[int]) -> list[str]:
    """Return the real paths of the files that processes write to, other than by appending or through a map."""
    found = find_open_files(pids, "/").items()
    return [f"/{path}" for path, file in found if file.access in (Access.WRITE, Access.UPDATE)][:MAX_LISTED]


class _Progress(NamedTuple):
    size: int
    time_s: float


class SaveWatch:
    """Follows the saves of processes from one look to the next."""

    def __init__(self, logs: Collection[str]) -> None:
        """Know of no save. The real paths in `logs` are none."""
        self._logs = logs
        self._progress: dict[str, _Progress] = {}
        """When each file was first seen, or had last grown by a large part."""
        self._open: set[str] = set()
        self._busy_s = -math.inf
        self._has_repeated = False

    def is_saving(self, pids: Iterable[int]) -> bool:
        """Return whether a save is open, or its next file may be about to be opened."""
        now_s, sizes = time.monotonic(), dict(self._list_saves(pids))
        for path, size in sizes.items():
            known = self._progress.get(path)
            is_reopened = known is not None and path not in self._open
            self._has_repeated |= is_reopened
            if known is None or is_reopened or size >= known.size + LARGE_BYTES:
                self._progress[path] = _Progress(size, now_s)
        self._open = set(sizes)
        # A file that only trickles is a trace, which the program keeps open until it ends.
        if any(now_s - self._progress[path].time_s < TIMING.quiet_s for path in sizes):
            self._busy_s = now_s
            return True
        return now_s - self._busy_s < NEXT_FILE_S and not self._has_repeated  # It would never rest that long.

    def _list_saves(self, pids: Iterable[int]) -> Iterator[tuple[str, int]]:
        for path in set(list_open_for_writing(pids)).difference(self._logs):
            with contextlib.suppress(OSError), open(path, "rb", buffering=0) as file:
                status, start = os.fstat(file.fileno()), read_start(file.fileno())
                is_recent = time.time() - status.st_mtime < TIMING.quiet_s
                if is_recent and role_of(path, start, Access.WRITE, TIMING.log_s, TIMING) is Role.SAVE:
                    yield path, status.st_size
