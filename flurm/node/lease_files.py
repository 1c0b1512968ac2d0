"""The files through which flurmd passes leases to the guards of fenced steps.

The spool's `leases` directory has one file per run. flurmd overwrites it in place and never syncs it. Its checksum
exposes a torn read, and also a record from an earlier boot, whose times mean nothing now. Each step that may still
execute holds a shared lock on the file, and a deleted file counts as revoked.
"""

import fcntl
import functools
import os
import struct
import time
import zlib
from pathlib import Path
from typing import Self

from flurm.node import processes
from flurm.node.lease_state import REVOKED, LeaseState
from flurm.portable.files import try_lock
from flurm.portable.machine import boot_id

_DIRECTORY = "leases"
_RECORD = struct.Struct("<dd??")
_SIZE = _RECORD.size + 4
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def lease_clock_s() -> float:
    """Return the time on a clock that cannot be set and keeps running while the host is suspended."""
    return time.clock_gettime(_CLOCK)


@functools.cache
def holder_id() -> str:
    """Return an ID of this host's current boot."""
    return boot_id() or str(processes.start_time(1))


def list_leases(spool_dir: Path | str) -> list[str]:
    """Return the IDs of the leases that this node knows."""
    try:
        return [path.name for path in Path(spool_dir, _DIRECTORY).glob("[0-9]*")]
    except FileNotFoundError:
        return []


class LeaseFile:
    """The open file of one lease. All methods may raise OSError."""

    def __init__(self, spool_dir: Path | str, lease_id: str, *, create: bool = False) -> None:
        """Open a lease's file. With `create`, a missing one is created as not granted yet."""
        self.path = Path(spool_dir, _DIRECTORY, lease_id)
        if create:
            self.path.parent.mkdir(0o700, exist_ok=True)
        self._fd = os.open(self.path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW | (os.O_CREAT * create), 0o600)
        self._last = LeaseState()

    def __enter__(self) -> Self:
        """Return the open file."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the file."""
        os.close(self._fd)

    def reserve(self) -> None:
        """Allocate the file's disk space without changing its record, so that renewals work on a full disk."""
        os.pwrite(self._fd, b"\0", _SIZE)

    def read(self) -> LeaseState:
        """Return the lease, or the previous result if the file has no valid record."""
        data = os.pread(self._fd, _SIZE, 0)
        if not os.fstat(self._fd).st_nlink:
            self._last = REVOKED
        elif data == _with_checksum(data[: _RECORD.size]):
            self._last = LeaseState(*_RECORD.unpack_from(data))
        return self._last

    def write(self, state: LeaseState) -> None:
        """Replace the lease."""
        os.pwrite(self._fd, _with_checksum(_RECORD.pack(*state)), 0)

    def hold(self) -> None:
        """Declare that a step may execute under this lease. Call this before the first `read`."""
        fcntl.flock(self._fd, fcntl.LOCK_SH)

    def is_held(self) -> bool:
        """Return whether any step may still execute under this lease."""
        if not try_lock(self._fd):
            return True
        fcntl.flock(self._fd, fcntl.LOCK_UN)
        return False


def _with_checksum(record: bytes) -> bytes:
    return record + zlib.crc32(holder_id().encode() + record).to_bytes(4)
