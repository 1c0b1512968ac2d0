"""One file with everything that the directories of an array's tasks start with, which the first task on a node saves.

    header        the sizes of the next two parts, and the SHA-256 of the submission
    manifest      compressed, as the controllers store it
    submission    as `submission_files` stores it
    files         their contents, in the order of the manifest

The file is not synced, and its user can change it. Every part is therefore checked whenever it is read. A task that
finds anything wrong runs the unpacker, which saves the file again.
"""

import contextlib
import hashlib
import os
import shutil
import struct
from collections.abc import Iterator, Sequence
from itertools import accumulate
from pathlib import Path
from typing import BinaryIO

from flurm.trees.listing import Entry
from flurm.trees.snapshots import sized_chunks
from flurm.unpacking import cache_files, submission_files
from flurm.unpacking.filling import fill, lock_directory, write_marker
from flurm.util.atomic_write import temp_path_for
from flurm.util.disk_space import NoRoomError, room_for
from protocol.code_snapshots import InvalidSnapshotError, Manifest, decode_manifest
from protocol.job_directory import MANIFEST_NAME, UNPACKING, marker_text

SPARE_COPIES = 4
"""The cache is saved only if the disk has room for so many copies of it, since the tasks need the space more."""
_HEADER = struct.Struct(">II32s")
_UNUSABLE = (OSError, NoRoomError, InvalidSnapshotError, ValueError)


def save(directory: Path, digest: str, submission: bytes) -> None:
    """Save the snapshot from a task's directory that has just been filled, if there is room."""
    with contextlib.suppress(*_UNUSABLE):
        path, packed = cache_files.locate(directory), (directory / MANIFEST_NAME).read_bytes()
        manifest = decode_manifest(digest, packed)
        start = _HEADER.pack(len(packed), len(submission), hashlib.sha256(submission).digest()) + packed + submission
        if (size := len(start) + manifest.size) > cache_files.MAX_BYTES:
            return
        cache_files.make_room(path, size)
        with room_for(str(path), SPARE_COPIES * size), temp_path_for(path) as temp_path:
            with temp_path.open("xb") as cache:
                cache.write(start)
                for file in manifest.files:
                    with open(os.fsencode(directory) + b"/" + file.path, "rb", buffering=0) as original:
                        shutil.copyfileobj(original, cache)
            temp_path.replace(path)


def fill_from_cache(directory: Path, digest: str, *, has_copy: bool, limits: tuple[int, int] | None = None) -> bool:
    """Fill a task's directory for its first run, and return whether that has worked. The unpacker can continue it.

    `limits` are the most entries and bytes to write. They are for a process beside the task, which the task may stop
    waiting for. Such a process writes nothing unless it has the directory's lock.
    """
    with contextlib.suppress(*_UNUSABLE), cache_files.locate(directory).open("rb") as file:
        if limits and os.fstat(file.fileno()).st_size > limits[1]:
            return False
        source = _CachedSnapshot(file, digest)
        if limits and len(source.manifest()[1].paths()) > limits[0]:
            return False
        with lock_directory(directory, needs_lock=limits is not None) as (marker, previous):
            if previous not in (b"", UNPACKING):
                return previous == marker_text(digest, 0)
            fill(source, str(directory), marker, previous, None, has_copy=has_copy)
            submission_files.save(directory, source.submission)
            write_marker(marker, marker_text(digest, 0))
            return True
    return False


class _CachedSnapshot:
    """An open cache file as a `filling.Source`. Methods raise OSError or InvalidSnapshotError."""

    is_local = True

    def __init__(self, file: BinaryIO, digest: str) -> None:
        self._file = file
        manifest_size, submission_size, checksum = _HEADER.unpack(file.read(_HEADER.size).ljust(_HEADER.size))
        if manifest_size + submission_size > os.fstat(file.fileno()).st_size:
            raise InvalidSnapshotError("the cached snapshot is incomplete")
        self._packed = file.read(manifest_size)
        self._manifest = decode_manifest(digest, self._packed)
        self.submission = self._read(submission_size, checksum)
        offsets = accumulate((item.size for item in self._manifest.files), initial=file.tell())
        self._offsets = dict(zip((os.fsdecode(item.path) for item in self._manifest.files), offsets, strict=False))

    def manifest(self) -> tuple[bytes, Manifest]:
        return self._packed, self._manifest

    def chunks(self, files: Sequence[Entry]) -> Iterator[bytes]:
        for file in files:
            self._file.seek(self._offsets[file.path])
            yield from (self._read(size, digest) for digest, size in sized_chunks(file))

    def _read(self, size: int, digest: bytes) -> bytes:
        if hashlib.sha256(data := self._file.read(size)).digest() != digest:
            raise InvalidSnapshotError("the cached snapshot has been changed")
        return data
