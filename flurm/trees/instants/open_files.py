"""The files that processes have open or mapped for writing, and whether each may be a save."""

import contextlib
import enum
import os
import re
import stat
from collections.abc import Iterable
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from flurm.portable import processes
from flurm.trees.walking import is_open_for_writing, read_at

TAIL_BYTES = 4096
LARGE_BYTES = 256 << 10
"""A smaller file is usually written with one system call."""
SQLITE_SUFFIXES = ("-wal", "-shm", "-journal")
_SQLITE_HEADER = b"SQLite format 3\0"
_BINARY = re.compile(rb"[\x00-\x06\x0e-\x1a]")
_BINARY_LOG = re.compile(r"\.tfevents\.|\.wandb$")
_CHECKPOINT = re.compile(r"\.(pth?|ckpt|bin|safetensors|pkl|np[yz]|h5)$")
_LOG = re.compile(r"\.(log|out|err|lock|pid|csv|tsv|jsonl)$")
_FLAGS = re.compile(rb"flags:\s*([0-7]+)")
_MAPPING = re.compile(rb"(?m)^\S+ .w.s \S+ \S+ ([0-9]+) +(/.*)$")


class Access(enum.Flag):
    """The ways in which processes can write to a file."""

    WRITE = enum.auto()
    APPEND = enum.auto()
    UPDATE = enum.auto()
    """It is open for reading too, so it can be mapped."""
    MAP = enum.auto()


class OpenFile(NamedTuple):
    """A file that is open or mapped for writing."""

    inode: int
    access: Access


class Role(enum.Enum):
    """The purpose of a file that is being written."""

    SAVE = "It is whole only when it has been closed."
    LOG = "It only grows, and every beginning of it is valid."
    LIVE = "It is changed in place, and is valid at every instant."


class Timing(NamedTuple):
    """The times that the heuristics use, in seconds."""

    log_s: float = 10
    """How long text must have been open to count as a log."""
    max_save_s: float = 600
    interval_s: float = 8
    """The least time between two instants."""
    quiet_s: float = 3
    """How long nothing but logs and databases should have been written before an instant."""
    max_interval_s: float = 15
    gap_s: float = 0.3
    """How short a rest will do for a change that has waited long."""
    overlap_s: float = 28
    """How long saves may follow without a gap. Then no rest is needed, and unfinished new files are left out."""
    long_save_s: float = 300
    """How long a series of large files counts as one save."""


def role_of(path: str, start: bytes, access: Access, open_s: float, timing: Timing) -> Role:
    """Return the role of a file that begins with `start`, and has been written to for `open_s` without a close."""
    if Access.MAP in access or start.startswith(_SQLITE_HEADER) or path.endswith(SQLITE_SUFFIXES):
        return Role.LIVE
    if access == Access.APPEND or _BINARY_LOG.search(path):
        return Role.LOG
    if open_s >= timing.log_s and (is_text(start) if start else not _CHECKPOINT.search(path)):
        return Role.LOG
    return Role.LIVE if open_s >= timing.max_save_s else Role.SAVE


def has_checkpoint_suffix(path: str) -> bool:
    """Return whether a file's name ends like that of a checkpoint."""
    return bool(_CHECKPOINT.search(path))


def has_log_suffix(path: str) -> bool:
    """Return whether a file's name says that it is a log, a table that grows or a lock, so that it is never cut."""
    return bool(_LOG.search(path) or _BINARY_LOG.search(path))


def is_text(start: bytes) -> bool:
    """Return whether a file that begins so is text."""
    return not _BINARY.search(start)


def read_start(fd: int) -> bytes:
    """Return as much of a file as `role_of` needs. Raises OSError."""
    return os.pread(fd, 512, 0)


def read_tail(fd: int, size: int) -> bytes:
    """Return the end of a file's first `size` bytes. It stays the same while the file only grows. Raises OSError."""
    return read_at(fd, max(0, size - TAIL_BYTES), min(size, TAIL_BYTES))


def find_open_files(pids: Iterable[int], root: str, *, with_maps: bool = True) -> dict[str, OpenFile]:
    """Return the regular files below a real path that these processes can write to, by their relative paths."""
    prefix, found = root.rstrip("/") + "/", dict[str, OpenFile]()

    def add(location: str, inode: int, access: Access) -> None:
        if location.startswith(prefix) and not location.endswith(" (deleted)"):
            known = found.get(path := location.removeprefix(prefix))
            found[path] = OpenFile(inode, access | known.access if known else access)

    for pid in pids:
        with contextlib.suppress(OSError):  # It has ended, or is another user's.
            for name in os.listdir(f"/proc/{pid}/fd"):  # noqa: PTH208
                with contextlib.suppress(OSError):  # It has been closed.
                    location = os.readlink(f"/proc/{pid}/fd/{name}")  # noqa: PTH115
                    if location.startswith(prefix) and (opened := _describe_descriptor(pid, name)):
                        add(location, *opened)
            if with_maps and os.fsencode(prefix) in (maps := Path(f"/proc/{pid}/maps").read_bytes()):
                for inode, mapped in _MAPPING.findall(maps):
                    add(os.fsdecode(mapped).replace("\\012", "\n"), int(inode), Access.MAP)
    return found


def _describe_descriptor(pid: int, name: str) -> OpenFile | None:
    match = _FLAGS.search(Path(f"/proc/{pid}/fdinfo/{name}").read_bytes())
    flags = int(match[1], 8) if match else os.O_RDONLY
    if flags & os.O_ACCMODE == os.O_RDONLY or not stat.S_ISREG(
        (status := Path(f"/proc/{pid}/fd/{name}").stat()).st_mode
    ):
        return None
    if flags & os.O_APPEND:
        return OpenFile(status.st_ino, Access.APPEND)
    return OpenFile(status.st_ino, Access.UPDATE if flags & os.O_ACCMODE == os.O_RDWR else Access.WRITE)


class OwnOpenFiles:
    """The files that any of the caller's processes have open for writing, as of the first doubt."""

    def find(self, fd: int) -> tuple[str, Access] | None:
        """Return the absolute path of a file and how it is open, or None if nobody writes to it."""
        # NFS and SMB refuse every lease, so a refusal is not enough.
        if not is_open_for_writing(fd):
            return None
        location = str(Path(f"/proc/self/fd/{fd}").readlink())
        found = self._found.get(location.removeprefix("/"))
        return (location, found.access) if found else None

    @cached_property
    def _found(self) -> dict[str, OpenFile]:
        return find_open_files(processes.list_pids(), "/")
