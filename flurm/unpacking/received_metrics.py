"""Which part of a job's metrics and event files came with its snapshot, and is therefore not the job's.

The manifest says what the job received. A continuation takes over the files that the earlier job has changed, which
began with another snapshot's lines. For those, `INHERITED_NAME` says what the earlier job received.
"""

import hashlib
import posixpath
from collections.abc import Callable, Iterable, Mapping

import msgspec

from flurm.unpacking.originals import Originals, ReadFile
from protocol.code_snapshots import CHUNK_BYTES, MAX_MANIFEST_BYTES
from protocol.curves import FILE_NAME, FINAL_FILE_NAME, is_event_file
from protocol.job_directory import INHERITED_NAME


class Received(msgspec.Struct, frozen=True):
    """A file as a job has received it, with the digests of its chunks."""

    size: int
    mtime_ns: int | None
    chunks: tuple[bytes, ...]

    def count_bytes_in(self, size: int, mtime_ns: int, read_at: Callable[[int, int], bytes]) -> int:
        """Return how many of the first bytes of the job's file are these. `read_at` takes a length and an offset."""
        if size <= self.size:  # A job that repeats a local run writes the same bytes, but at another time.
            return size if (size, mtime_ns) == (self.size, self.mtime_ns) else 0
        chunks = (read_at(min(CHUNK_BYTES, self.size - start), start) for start in range(0, self.size, CHUNK_BYTES))
        is_kept = all(hashlib.sha256(data).digest() == digest for data, digest in zip(chunks, self.chunks, strict=True))
        return self.size if is_kept else 0


Inherited = dict[str, Received | None]
"""The versions that the earlier jobs of a series received of the files that they changed, by path."""


def find_received(path: str, originals: Originals, inherited: Mapping[str, Received | None]) -> Received | None:
    """Return a file as a job or its series has received it, or None if it is new."""
    if path in inherited:
        return inherited[path]
    if (original := originals.get(path)) is None:
        return None
    (size, content), mtime_ns, _ = original.target or original
    return Received(size, mtime_ns, content) if isinstance(content, tuple) else None


def load_inherited(read_file: ReadFile) -> Inherited | None:
    """Return the record of a job's directory, or None if it has none."""
    try:
        return msgspec.json.decode(read_file(INHERITED_NAME, MAX_MANIFEST_BYTES), type=Inherited)
    except ValueError:
        return None


def encode_inherited(changed_paths: Iterable[str], originals: Originals, inherited: Inherited) -> bytes:
    """Return the record for the continuation of a job, given that job's changed files, snapshot and own record."""
    paths = (path for path in changed_paths if path.isprintable() and _has_metrics(posixpath.basename(path)))
    return msgspec.json.encode(inherited | {path: find_received(path, originals, inherited) for path in paths})


def _has_metrics(name: str) -> bool:
    return name in (FILE_NAME, FINAL_FILE_NAME) or is_event_file(name)
