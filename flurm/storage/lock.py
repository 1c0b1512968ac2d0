"""The lock on a state directory: one process owns it, and whoever comes second is told which.

The lock is the kernel's (flock on ``lock``, see ``owner_lock``), so it goes with its process, however that ends.
What stands in the file is only there to be read: pid, host and start time of the owner. A controller takes a
second to get that far; meanwhile it has ``starting``, which keeps nobody out. The command that starts it takes that
first and hands it on, so that somebody has it also where that command is interrupted.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import TracebackType
from typing import Any

from flurm.portable import processes
from flurm.storage import owner_lock, trusted_paths
from flurm.storage.errors import StateDirHeld, from_os_error
from flurm.storage.files import make_directory

_LOCK, _STARTING = "lock", "starting"


class StateDirLock:
    """Owns ``directory`` from ``acquire`` to ``release``; also a context manager."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._path = directory / _LOCK
        self._fd = -1

    def acquire(self) -> None:
        """Take the directory (created where missing). Raises StateDirHeld, StorageError."""
        make_directory(self.directory)
        try:
            self._fd = owner_lock.take(self._path)
            _sign(self._fd)
        except BlockingIOError:
            holder = _holder(self._path)
            raise StateDirHeld(self.directory, holder.get("pid"), holder.get("host"), holder.get("since")) from None
        except OSError as error:
            self.release()
            raise from_os_error("locking", self._path, error) from error

    @property
    def is_deleted(self) -> bool:
        """Whether the file that is locked has no name any more."""
        with contextlib.suppress(OSError):
            return os.fstat(self._fd).st_nlink == 0
        return False

    def release(self) -> None:
        """Let go of the directory; nothing happens where it is not held."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> StateDirLock:
        self.acquire()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.release()


def last_host(directory: Path) -> str | None:
    """Where the process runs, or ran, that has taken the directory last; None where that cannot be read."""
    return _holder(directory / _LOCK).get("host")


def holder_here(directory: Path) -> int | None:
    """The process of this host that has the directory, or starts one that is to; None where there is none that this
    one may look at."""
    for path in (directory / _LOCK, directory / _STARTING):
        pid = _holder(path).get("pid")
        if isinstance(pid, int) and processes.has_open(pid, path):
            return pid
    return None


@contextlib.contextmanager
def starting(directory: Path, inherited: int | None = None) -> Iterator[int | None]:
    """Have `holder_here` name this process while it starts a controller; gives the descriptor, which a child may
    inherit. What is in the way is the controller's to tell: nothing is raised."""
    fd = inherited
    with contextlib.ExitStack() as held:
        with contextlib.suppress(OSError):
            if fd is None:
                os.close(trusted_paths.make_directory(directory))
                fd = owner_lock.take(directory / _STARTING)
                _sign(fd)
            os.set_inheritable(fd, False)
            held.callback(os.close, fd)
            held.callback(_remove_own, directory / _STARTING)
        yield fd


def hand_on(fd: int | None, pid: int) -> None:
    """Have `holder_here` name the child that has inherited what `starting` gave."""
    if fd is not None:
        with contextlib.suppress(OSError):
            _sign(fd, pid)


def _remove_own(path: Path) -> None:
    with contextlib.suppress(OSError):
        if _holder(path).get("pid") in (None, os.getpid()):
            path.unlink()


def _sign(fd: int, pid: int | None = None) -> None:
    since = datetime.now(UTC).isoformat(timespec="seconds")
    owner = json.dumps({"pid": pid or os.getpid(), "host": socket.gethostname(), "since": since})
    try:
        os.ftruncate(fd, os.pwrite(fd, owner.encode() + b"\n", 0))  # one that is handed on is never found empty
    except OSError:
        # A full disk takes the name tag, not the lock.
        os.ftruncate(fd, 0)


def _holder(path: Path) -> dict[str, Any]:
    try:
        holder = json.loads(path.read_bytes())
    except (OSError, ValueError):
        return {}
    return holder if isinstance(holder, dict) else {}
