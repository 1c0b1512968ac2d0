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

from flurm.trees.listing import FILE, Entry
from flurm.trees.snapshots import sized_chunks
from flurm.trees.walking import Tree
from flurm.trees.writing import Writer
from protocol.code_snapshots import CHUNK_BYTES
from protocol.job_directory import MARKER_NAME

MAX_CANDIDATES, MAX_SAMPLES = 8, 16
MAX_AGE_S = 86400
"""Older files have probably left the page cache, and a download is faster than thousands of seeks."""
_NAME = re.compile(r"job-([0-9]+)(?:_([0-9]+))?-[0-9a-f]+")


def find_earlier_copy(directory: Path, files: Sequence[Entry]) -> Tree | None:
    """Return the recent job directory beside `directory` that seems to have the most of these files, if any."""
    try:
        names = (match for name in os.listdir(directory.parent) if (match := _NAME.fullmatch(name)))  # noqa: PTH208
        latest = heapq.nlargest(MAX_CANDIDATES, names, key=lambda match: (int(match[1]), int(match[2] or 0)))
    except OSError:
        return None
    roots = [str(directory.with_name(match[0])) for match in latest if match[0] != directory.name]
    samples = files[:: len(files) // MAX_SAMPLES + 1]
    scores = {root: sum(_has_size(root, file) for file in samples) for root in filter(_is_recent, roots)}
    best = max(filter(scores.get, scores), key=scores.__getitem__, default=None)
    return Tree(best) if best else None


def copy_unchanged(earlier: Tree, entry: Entry, writer: Writer) -> bool:
    """Write a file from an earlier directory, and return whether it had the right content. Raises OSError."""
    if entry.kind != FILE or not entry.size:
        return False
    try:
        source = earlier.open(entry.path)
    except OSError:
        return False
    try:
        for index, (digest, size) in enumerate(sized_chunks(entry)):
            try:
                data = os.read(source, size)
            except OSError:
                return False
            if hashlib.sha256(data).digest() != digest:
                return False
            writer.write(entry, index * CHUNK_BYTES, data)
    finally:
        os.close(source)
    return True


def _is_recent(root: str) -> bool:
    with contextlib.suppress(OSError):
        marker = os.lstat(f"{root}/{MARKER_NAME}")
        return marker.st_uid == os.geteuid() and time.time() - marker.st_mtime < MAX_AGE_S
    return False


def _has_size(root: str, file: Entry) -> bool:
    with contextlib.suppress(OSError):
        return os.lstat(f"{root}/{file.path}").st_size == file.size
    return False
