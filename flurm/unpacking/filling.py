"""Writing a snapshot into a job's directory, as the job's user. Functions raise OSError or NoRoomError.

The directory's marker file serves as a lock between the tasks and nodes that share the directory, and says whether the
unpacking is complete. If it is, a later run finds the directory as the last one left it.

Only the marker is synced, so a power failure can lose the content of files. Such a file is too short but still has the
snapshot's modification time, which a change by the job would have replaced. It alone is unpacked again.
"""

import contextlib
import errno
import fcntl
import json
import os
import stat
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Protocol

from flurm.unpacking.earlier_copy import copy_if_unchanged, find_earlier_copy
from flurm.util.disk_space import FILE_OVERHEAD_BYTES, room_for
from flurm.util.output_errors import write_all
from flurm.util.tree_copy.listing import describe
from protocol.code_snapshots import File, Manifest
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME, ORIGINALS_NAME, RESTORING, UNPACKING

_BLOCK_BYTES = 512


class Source(Protocol):
    """A place that has one snapshot. It checks everything that it returns against the digests."""

    is_local: bool
    """Whether it is as fast as the directory of an earlier job."""

    def manifest(self) -> tuple[bytes, Manifest]:
        """Return the manifest, compressed and decoded."""

    def chunks(self, files: list[File]) -> Iterator[bytes]:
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


def fill(
    source: Source, root: bytes, marker: int, previous: bytes, inputs: Inputs | None, *, records_originals: bool
) -> None:
    """Write a snapshot and the inputs into a locked directory whose marker said `previous`."""
    packed, manifest = source.manifest()
    mtimes_ns = manifest.mtimes_by_path()
    present = _find_present(root, manifest.files)
    intact = {file.path for file in present if _is_intact(root, file)}
    # Without a marker, either the job has removed it, or the directory is new and has at most a failed launch's output.
    if previous not in (UNPACKING, RESTORING) and (previous or intact):
        write_files(source, root, [file for file in present if _is_cut_off(root, file, mtimes_ns)], manifest)
    else:
        kept = set() if previous else {file.path for file in present}
        files = [file for file in manifest.files if file.path not in kept]
        if not previous:
            write_marker(marker, UNPACKING)
            if inputs:
                inputs.keep_existing()
        needed_bytes = sum(file.size + FILE_OVERHEAD_BYTES for file in files if file.path not in intact)
        with room_for(os.fsdecode(root), needed_bytes):
            _write_tree(source, root, manifest, files)
        copied = [os.fsencode(path).removeprefix(root + b"/") for path in inputs.copy_files()] if inputs else []
        if records_originals:  # Every later run can get these files in the same way, so they need no copy.
            _record_originals(root, [*(file.path for file in files), *copied])
    if not _is_intact(root, copy := File(MANIFEST_NAME.encode(), len(packed), False, ())):
        _create(root, copy, lambda _, fd: write_all(fd, packed))


def _find_present(root: bytes, files: list[File]) -> list[File]:
    """Return the files that exist in any form. In a new directory, that takes one system call."""
    is_new = os.listdir(root) == [MARKER_NAME.encode()]  # noqa: PTH208
    return [] if is_new else [file for file in files if _status(root, file) is not None]


def _record_originals(root: bytes, paths: list[bytes]) -> None:
    statuses = ((os.fsdecode(path), os.lstat(root + b"/" + path)) for path in paths)
    data = json.dumps({path: describe(path, status).version for path, status in statuses}).encode()
    _create(root, File(ORIGINALS_NAME.encode(), len(data), False, ()), lambda _, fd: write_all(fd, data))


def write_marker(marker: int, text: bytes) -> None:
    """Replace the text of the marker, and sync it."""
    os.pwrite(marker, text, 0)
    os.ftruncate(marker, len(text))
    os.fsync(marker)


def _write_tree(source: Source, root: bytes, manifest: Manifest, files: list[File]) -> None:
    modes = manifest.modes_by_path()
    for path in manifest.directories:
        with contextlib.suppress(FileExistsError):
            os.mkdir(root + b"/" + path)  # noqa: PTH102
        if not stat.S_ISDIR(os.lstat(root + b"/" + path).st_mode):  # Nothing is written through a link.
            raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), root + b"/" + path)
        if path in modes:
            with contextlib.suppress(PermissionError):  # Some file servers refuse to change modes.
                os.chmod(root + b"/" + path, modes[path] | stat.S_IRWXU)  # noqa: PTH101
    write_files(source, root, files, manifest)
    for path, target in manifest.links:
        with contextlib.suppress(FileExistsError):
            os.symlink(target, root + b"/" + path)  # noqa: PTH211
    mtimes_ns = manifest.mtimes_by_path()
    for path in (*manifest.directories, *(path for path, _ in manifest.links)):
        _set_mtime(root, path, mtimes_ns.get(path))


def write_files(source: Source, root: bytes, files: list[File], manifest: Manifest) -> None:
    """Write some files of a snapshot, whose parents exist."""
    mtimes_ns, modes = manifest.mtimes_by_path(), manifest.modes_by_path()

    def create[T](file: File, fill: Callable[[File, int], T]) -> T:
        return _create(root, file, fill, mtimes_ns.get(file.path), modes.get(file.path))

    if not source.is_local and (earlier := find_earlier_copy(Path(os.fsdecode(root)), files)) is not None:
        files = [file for file in files if not create(file, partial(copy_if_unchanged, earlier))]
    chunks = source.chunks(files)

    def download(file: File, fd: int) -> None:
        for _ in file.chunks:
            write_all(fd, next(chunks))

    for file in files:
        create(file, download)


def _create[T](
    root: bytes, file: File, fill: Callable[[File, int], T], mtime_ns: int | None = None, mode: int | None = None
) -> T:
    path, flags = root + b"/" + file.path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
    try:
        fd = os.open(path, flags, 0o777 if file.is_executable else 0o666)
    except PermissionError:
        if not os.path.lexists(path):
            raise
        # An earlier attempt has made it read-only.
        os.chmod(path, 0o600)  # noqa: PTH101
        fd = os.open(path, flags)
    try:
        if mode is not None:
            with contextlib.suppress(PermissionError):  # Some file servers refuse to change modes.
                os.fchmod(fd, mode | stat.S_IRUSR)
        return fill(file, fd)
    finally:
        os.close(fd)
        _set_mtime(root, file.path, mtime_ns)  # Also after a failure, so that the file still counts as cut off.


def _set_mtime(root: bytes, path: bytes, mtime_ns: int | None) -> None:
    if mtime_ns is not None:
        # Sites purge scratch files by their access time.
        os.utime(root + b"/" + path, ns=(time.time_ns(), mtime_ns), follow_symlinks=False)


def _status(root: bytes, file: File) -> os.stat_result | None:
    try:
        return os.lstat(root + b"/" + file.path)
    except OSError:  # The job may have replaced a parent, or made it unreadable.
        return None


def _is_intact(root: bytes, file: File) -> bool:
    info = _status(root, file)
    return info is not None and 0 < info.st_size == file.size


def _is_cut_off(root: bytes, file: File, mtimes_ns: dict[bytes, int]) -> bool:
    info = _status(root, file)
    if info is None or not stat.S_ISREG(info.st_mode) or info.st_size >= file.size:
        return False
    # The files of an archive or a checkout can share one time, and the job may have moved a shorter one here.
    return info.st_mtime_ns == mtimes_ns.get(file.path) and info.st_size % _BLOCK_BYTES == 0
