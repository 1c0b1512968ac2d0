"""Writing a snapshot into a job's directory, as the job's user. Functions raise OSError or NoRoomError.

The directory's marker file serves as a lock between the tasks and nodes that share the directory, and says whether the
unpacking is complete. If it is, a later run finds the directory as the last one left it.

Only the marker is synced, so a power failure can lose the content of files. Such a file is too short but still has the
snapshot's modification time, which a change by the job would have replaced. It alone is unpacked again.
"""

import contextlib
import fcntl
import json
import os
import stat
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Protocol

from flurm.trees import snapshots
from flurm.trees.listing import DIRECTORY, FILE, SAME_AS, Entry
from flurm.trees.walking import TEMP_PREFIX, describe
from flurm.trees.writing import Writer
from flurm.unpacking.earlier_copy import copy_unchanged, find_earlier_copy
from flurm.util.disk_space import FILE_OVERHEAD_BYTES, room_for
from protocol.code_snapshots import Manifest
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME, ORIGINALS_NAME, RESTORING, UNPACKING

FILLED = b"filled\n"
"""Stands for any marker of a directory that has its files."""
_BLOCK_BYTES = 512


class Source(Protocol):
    """A place that has one snapshot. It checks everything that it returns against the digests."""

    is_local: bool
    """Whether it is as fast as the directory of an earlier job."""

    def manifest(self) -> tuple[bytes, Manifest]:
        """Return the manifest, compressed and decoded."""

    def chunks(self, files: Sequence[Entry]) -> Iterator[bytes]:
        """Yield the chunks of files in order."""


class Inputs(Protocol):
    """The files that a job gets from other jobs (`flurm.jobdir.inputs`)."""

    def keep_existing(self) -> None:
        """Leave alone the inputs that the directory already has."""

    def copy_files(self) -> list[str]:
        """Copy the inputs, and return the paths of those that a later run can get again."""


@contextlib.contextmanager
def lock_directory(directory: Path, *, needs_lock: bool = False) -> Iterator[tuple[int, bytes]]:
    """Create and lock a job's directory, and yield the descriptor and the text of its marker."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    marker = os.open(directory / MARKER_NAME, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        # Some parallel file systems are mounted without locks.
        with contextlib.nullcontext() if needs_lock else contextlib.suppress(OSError):
            fcntl.flock(marker, fcntl.LOCK_EX)
        yield marker, os.read(marker, 256)
    finally:
        os.close(marker)


def fill(source: Source, root: str, marker: int, previous: bytes, inputs: Inputs | None, *, has_copy: bool) -> None:
    """Write a snapshot and the inputs into a locked directory whose marker said `previous`."""
    packed, manifest = source.manifest()
    entries = snapshots.list_entries(manifest)
    present = _find_present(root, [entry for entry in entries if entry.kind == FILE])
    intact = {entry.path for entry, status in present if 0 < status.st_size == entry.size}
    # Without a marker, either the job has removed it, or the directory is new and has at most a failed launch's output.
    if previous not in (UNPACKING, RESTORING) and (previous or intact):
        # The file is replaced in one step, or else an interruption would hide that it is cut off.
        with Writer(root, TEMP_PREFIX) as writer:
            _write(writer, source, [entry for entry, status in present if _is_cut_off(entry, status)])
    else:
        kept = set() if previous else {entry.path for entry, _ in present}
        entries = [entry for entry in entries if entry.path not in kept]
        if not previous:
            write_marker(marker, UNPACKING)
            if inputs:
                inputs.keep_existing()
        with room_for(root, sum(entry.size + FILE_OVERHEAD_BYTES for entry in entries if entry.path not in intact)):
            _write_tree(source, root, entries)
        copied = [path.removeprefix(f"{root}/") for path in inputs.copy_files()] if inputs else []
        if has_copy:
            record_originals(root, [*(entry.path for entry in entries if entry.kind == FILE), *copied])
    if (status := _status(root, MANIFEST_NAME)) is None or status.st_size != len(packed):
        write_own_file(root, MANIFEST_NAME, packed)


def _find_present(root: str, files: list[Entry]) -> list[tuple[Entry, os.stat_result]]:
    """Return the files that exist in any form. In a new directory, that takes one system call."""
    is_new = os.listdir(root) == [MARKER_NAME]  # noqa: PTH208
    return [] if is_new else [(entry, status) for entry in files if (status := _status(root, entry.path))]


def record_originals(root: str, paths: Iterable[str]) -> None:
    """Record that these files are as the job has received them."""
    versions = {path: describe(path, status).version for path in paths if (status := _status(root, path))}
    write_own_file(root, ORIGINALS_NAME, json.dumps(versions).encode())


def write_own_file(root: str, name: str, data: bytes) -> None:
    """Write one of the `OWN_NAMES`."""
    with Writer(root) as writer:
        writer.write(Entry(FILE, name, 0o600, time.time_ns(), len(data)), 0, data)


def write_marker(marker: int, text: bytes) -> None:
    """Replace the text of the marker, and sync it."""
    os.pwrite(marker, text, 0)
    os.ftruncate(marker, len(text))
    os.fsync(marker)


def _write_tree(source: Source, root: str, entries: list[Entry]) -> None:
    with Writer(root) as writer:
        _write(writer, source, [entry for entry in entries if entry.kind == DIRECTORY])
        rest = [entry for entry in entries if entry.kind != DIRECTORY]
        if not source.is_local and (earlier := find_earlier_copy(Path(root), rest)) is not None:
            rest = [entry for entry in rest if SAME_AS in entry.target or not copy_unchanged(earlier, entry, writer)]
        _write(writer, source, rest)


def _write(writer: Writer, source: Source, entries: list[Entry]) -> None:
    writer.write_all(snapshots.to_pieces(entries, source.chunks([entry for entry in entries if entry.size])))


def _status(root: str, path: str) -> os.stat_result | None:
    try:
        return os.lstat(f"{root}/{path}")
    except OSError:  # The job may have replaced a parent, or made it unreadable.
        return None


def _is_cut_off(entry: Entry, status: os.stat_result) -> bool:
    is_short = stat.S_ISREG(status.st_mode) and status.st_size < entry.size
    # The files of an archive or a checkout can share one time, and the job may have moved a shorter one here.
    return is_short and status.st_mtime_ns == entry.mtime_ns and status.st_size % _BLOCK_BYTES == 0
