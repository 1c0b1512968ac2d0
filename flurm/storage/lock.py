"""The lock that gives one process a state directory and identifies that process to others.

It is a flock on the file `lock` (see `owner_lock`), so the kernel releases it however the process exits. The file's
content is informational: the owner's PID, host and start time.

A controller needs about a second to reach that lock. Until then it holds the file `starting`, which excludes no other
process. The launching command takes `starting` first and passes it on, so it stays held even if that command is
interrupted.
"""

import contextlib
import json
import os
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import TracebackType
from typing import Any

from flurm.portable import processes, trusted_paths
from flurm.storage import owner_lock
from flurm.storage.errors import StateDirLockedError, from_os_error
from flurm.storage.files import make_directory

LOCK_FILE, _STARTING = "lock", "starting"


class StateDirLock:
    """An exclusive lock on a state directory, usable as a context manager."""

    def __init__(self, directory: Path) -> None:
        """Prepare the lock on a state directory without taking it."""
        self.directory = directory
        self._path = directory / LOCK_FILE
        self._fd = -1

    def acquire(self) -> None:
        """Lock the directory, creating it if needed. Raises StateDirLockedError or StorageError."""
        make_directory(self.directory)
        try:
            self._fd = owner_lock.acquire(self._path)
            _write_holder(self._fd)
        except BlockingIOError:
            holder = _read_holder(self._path)
            raise StateDirLockedError(
                self.directory, holder.get("pid"), holder.get("host"), holder.get("since")
            ) from None
        except OSError as error:
            self.release()
            raise from_os_error("locking", self._path, error) from error

    @property
    def is_deleted(self) -> bool:
        """Whether the locked file has been unlinked."""
        with contextlib.suppress(OSError):
            return os.fstat(self._fd).st_nlink == 0
        return False

    def release(self) -> None:
        """Release the lock if it is held."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> StateDirLock:
        """Lock the state directory, or raise StateDirLockedError at once if another process holds it."""
        self.acquire()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.release()


def last_host(directory: Path) -> str | None:
    """Return the host of the process that last locked a state directory, or None if it is unknown."""
    return _read_holder(directory / LOCK_FILE).get("host")


def local_holder_pid(directory: Path) -> int | None:
    """Return the PID of the local process that holds the directory or is starting a controller on it.

    Return None if there is no such process that the caller may inspect.
    """
    for path in (directory / LOCK_FILE, directory / _STARTING):
        pid = _read_holder(path).get("pid")
        if isinstance(pid, int) and processes.has_open(pid, path):
            return pid
    return None


@contextlib.contextmanager
def startup_marker(directory: Path, inherited: int | None = None) -> Iterator[int | None]:
    """Mark this process as starting a controller, and yield a descriptor that a child can inherit.

    The mark is a locked file in the state directory. `inherited` is such a descriptor from the parent process. Errors
    are ignored, because the controller reports them itself.
    """
    fd = inherited
    with contextlib.ExitStack() as cleanup:
        with contextlib.suppress(OSError):
            if fd is None:
                os.close(trusted_paths.make_directory(directory))
                fd = owner_lock.acquire(directory / _STARTING)
                _write_holder(fd)
            os.set_inheritable(fd, False)
            cleanup.callback(os.close, fd)
            cleanup.callback(_remove_if_ours, directory / _STARTING)
        yield fd


def transfer_startup_marker(fd: int | None, pid: int) -> None:
    """Record the child `pid` as the process that is starting a controller, in the marker file `fd`."""
    if fd is not None:
        with contextlib.suppress(OSError):
            _write_holder(fd, pid)


def _remove_if_ours(path: Path) -> None:
    """Delete a lock file unless it names another process as its holder, ignoring errors."""
    with contextlib.suppress(OSError):
        if _read_holder(path).get("pid") in (None, os.getpid()):
            path.unlink()


def _write_holder(fd: int, pid: int | None = None) -> None:
    """Write the holder's PID, host and start time to a lock file."""
    since = datetime.now(UTC).isoformat(timespec="seconds")
    owner = json.dumps({"pid": pid or os.getpid(), "host": socket.gethostname(), "since": since})
    try:
        # Write before truncating, so that readers never see it empty.
        os.ftruncate(fd, os.pwrite(fd, owner.encode() + b"\n", 0))
    except OSError:
        # On a full disk the holder's details are lost, but the lock is kept.
        os.ftruncate(fd, 0)


def _read_holder(path: Path) -> dict[str, Any]:
    """Return the holder's `pid`, `host` and `since` from a lock file, or {} if it is unreadable."""
    try:
        holder = json.loads(path.read_bytes())
    except OSError, ValueError:
        return {}
    return holder if isinstance(holder, dict) else {}
