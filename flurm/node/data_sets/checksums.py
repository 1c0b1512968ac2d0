"""Checking and repairing the plain files of a cached version, which jobs read without FLURM in between.

    data/ID.sums      a line of JSON with the path and CRC-32C of each file, recorded soon after the download.
                      Its time is that of the last check
    data/ID.damaged   the paths of the files that no longer match, in JSON. No job gets the version meanwhile

A private version's directory belongs to its owner, who could put a link in the place of `files`. Everything here
therefore goes through one descriptor of that directory, whose contents only the daemon can change.
"""

import contextlib
import errno
import json
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath

import google_crc32c

from flurm.portable.files import sync_file_system
from flurm.trees.listing import BLOB_BYTES, DIRECTORY, Entry
from flurm.trees.stored import StoredTree
from flurm.trees.walking import TEMP_PREFIX
from flurm.trees.writing import Writer
from flurm.util.atomic_write import replace_file, temp_path_for

SUMS_SUFFIX, STATS_SUFFIX, DAMAGED_SUFFIX = ".sums", ".stats", ".damaged"
Pause = Callable[[], None]
"""Is called after each piece that has been read, to leave the disk to others."""


def last_check_s(directory: Path) -> float:
    """Return when the version in a directory of the cache was last reread, or 0 if it has no checksums yet."""
    with contextlib.suppress(FileNotFoundError):
        return directory.with_suffix(SUMS_SUFFIX).stat().st_mtime
    return 0


def list_damaged(directory: Path) -> list[str]:
    """Return the files of a version that are known to be damaged. Raises OSError."""
    try:
        return list(json.loads(directory.with_suffix(DAMAGED_SUFFIX).read_bytes()))
    except FileNotFoundError, ValueError:  # The next check finds them again.
        return []


def record(directory: Path, pause: Pause) -> None:
    """Record the checksums of a version's files. Raises OSError."""
    sums = directory.with_suffix(SUMS_SUFFIX)
    with open_files(directory) as top, temp_path_for(sums) as temp_path:
        with open(os.open(temp_path, os.O_WRONLY | os.O_CREAT, 0o600), "w") as lines:
            for parent, _, names, _ in os.fwalk(dir_fd=top):
                paths = (str(PurePosixPath(parent, name)) for name in names)
                lines.writelines(f"{json.dumps([path, _checksum(top, path, pause)])}\n" for path in paths)
            lines.flush()
            os.fsync(lines.fileno())
        temp_path.replace(sums)


def check(directory: Path, pause: Pause) -> list[str]:
    """Reread a version's files, and return the damaged ones, which no user can then open. Raises OSError."""
    sums = directory.with_suffix(SUMS_SUFFIX)
    with open_files(directory) as top, sums.open("rb") as lines:
        try:
            damaged = [path for path, checksum in map(json.loads, lines) if _checksum(top, path, pause) != checksum]
        except ValueError, TypeError:  # Nothing tells any longer which files are right.
            damaged = [
                str(PurePosixPath(parent, name)) for parent, _, names, _ in os.fwalk(dir_fd=top) for name in names
            ]
        mark_damaged(directory, top, damaged)
        os.utime(lines.fileno())
    return damaged


def mark_damaged(directory: Path, top: int, damaged: list[str]) -> None:
    """Record some files, if any, for their repair, and close them to users. Raises OSError."""
    if damaged:
        known = [*dict.fromkeys([*list_damaged(directory), *damaged])]
        replace_file(directory.with_suffix(DAMAGED_SUFFIX), json.dumps(known).encode(), mode=0o600)
    for path in damaged:
        with contextlib.suppress(OSError), _open(top, path, os.O_RDONLY) as fd:
            if stat.S_ISREG(os.fstat(fd).st_mode):
                os.fchmod(fd, 0o200)


def repair(directory: Path, source: StoredTree) -> None:
    """Write a version's damaged files again, while jobs use the others. Raises CopyError or OSError."""
    damaged = set(list_damaged(directory))
    parents = {str(parent) for path in damaged for parent in PurePosixPath(path).parents}
    entries = (entry for entry in source.entries() if entry.path in damaged or entry.path in parents)
    with open_files(directory) as top:
        os.fchmod(top, 0o755)
        for parent in sorted(parents):
            with contextlib.suppress(FileNotFoundError):
                os.chmod(parent, 0o755, dir_fd=top)  # noqa: S103
        with Writer(".", TEMP_PREFIX, directory_fd=top) as writer:
            writer.write_all(source.read_entries(entry._replace(mode=read_only_mode(entry)) for entry in entries))
        for parent in parents:
            with contextlib.suppress(FileNotFoundError):  # The damage was in the list of names.
                os.chmod(parent, 0o555, dir_fd=top)  # noqa: S103
    sync_file_system(directory.parent)
    directory.with_suffix(SUMS_SUFFIX).unlink(missing_ok=True)  # The damage may have been in there.
    directory.with_suffix(DAMAGED_SUFFIX).unlink(missing_ok=True)


def read_only_mode(entry: Entry) -> int:
    """Return the mode that an entry has in the cache."""
    return 0o555 if entry.kind == DIRECTORY or entry.mode & 0o100 else 0o444


def _checksum(top: int, path: str, pause: Pause) -> int | str | None:
    """Return the CRC-32C of a file, the target of a link, or None if it is missing or cannot be read."""
    checksum = 0
    try:
        with _open(top, path, os.O_RDONLY) as fd:
            while data := os.read(fd, BLOB_BYTES):
                checksum = google_crc32c.extend(checksum, data)
                pause()
    except OSError as error:
        if error.errno == errno.ELOOP:
            return os.readlink(path, dir_fd=top)
        if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
            raise
        return None
    return checksum


@contextlib.contextmanager
def _open(top: int | None, path: str | Path, flags: int) -> Iterator[int]:
    fd = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o200, dir_fd=top)
    try:
        yield fd
    finally:
        os.close(fd)


@contextlib.contextmanager
def open_files(directory: Path) -> Iterator[int]:
    """Open the top of a version's files. Raises OSError."""
    with _open(None, directory / "files", os.O_RDONLY | os.O_DIRECTORY) as top:
        if os.fstat(top).st_uid != os.geteuid():
            raise OSError(errno.EPERM, "its owner has replaced the directory", str(directory / "files"))
        yield top
