"""The directory of one of the user's recent jobs as a cache of a snapshot's files.

That job may have changed any file, so each chunk is checked against its digest. This cache needs no space of its own.
"""

import contextlib
import hashlib
import heapq
import os
import re
import time
from collections.abc import Sequence
from pathlib import Path

from flurm.util.output_errors import write_all
from protocol.code_snapshots import File
from protocol.job_directory import MARKER_NAME

MAX_CANDIDATES, MAX_SAMPLES = 8, 16
MAX_AGE_S = 86400
"""Older files have probably left the page cache, and a download is faster than thousands of seeks."""
_NAME = re.compile(r"job-([0-9]+)(?:_([0-9]+))?-[0-9a-f]+")


def find_earlier_copy(directory: Path, files: Sequence[File]) -> bytes | None:
    """Return the recent job directory beside `directory` that seems to have the most of these files, if any."""
    try:
        names = (match for name in os.listdir(directory.parent) if (match := _NAME.fullmatch(name)))  # noqa: PTH208
        latest = heapq.nlargest(MAX_CANDIDATES, names, key=lambda match: (int(match[1]), int(match[2] or 0)))
    except OSError:
        return None
    roots = [os.fsencode(directory.with_name(match[0])) for match in latest if match[0] != directory.name]
    samples = files[:: len(files) // MAX_SAMPLES + 1]
    scores = {root: sum(_has_size(root, file) for file in samples) for root in filter(_is_recent, roots)}
    return max(filter(scores.get, scores), key=scores.__getitem__, default=None)


def copy_if_unchanged(root: bytes, file: File, target: int) -> bool:
    """Copy a file from below `root` to a descriptor, and return whether it had the right content. Raises OSError."""
    try:
        source = os.open(root + b"/" + file.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        return False
    try:
        for index, (digest, size) in enumerate(file.sized_chunks()):
            try:
                data = os.read(source, size)
            except OSError:
                data = b""
            if hashlib.sha256(data).digest() != digest:
                if index:
                    os.ftruncate(target, 0)
                return False
            write_all(target, data)
    finally:
        os.close(source)
    return True


def _is_recent(root: bytes) -> bool:
    with contextlib.suppress(OSError):
        marker = os.lstat(root + b"/" + MARKER_NAME.encode())
        return marker.st_uid == os.geteuid() and time.time() - marker.st_mtime < MAX_AGE_S
    return False


def _has_size(root: bytes, file: File) -> bool:
    with contextlib.suppress(OSError):
        return os.lstat(root + b"/" + file.path).st_size == file.size
    return False
