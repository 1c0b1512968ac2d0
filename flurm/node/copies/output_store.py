"""The copies of other nodes' output files. Each is a plain file beside its header.

As with a node's `output_records`, a later job replaces the copy of one that has no directory. The files are not synced:
that would slow down a stream of short jobs, and their own node has them too.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from flurm.node import spool
from flurm.node.output_records import record_names
from flurm.util.file_copy.operations import Fields
from flurm.util.output_errors import write_all
from flurm.util.tree_copy.store import make_private, require_room
from protocol.job_copies import OutputHeader
from protocol.job_output import CHUNK_BYTES

NODE_PATTERN = "[A-Za-z0-9_][A-Za-z0-9_.-]{0,199}"
_HEADER_SUFFIX = ".json"
_lock = threading.Lock()


class OutputStore:
    """The output files that this node holds. Thread-safe. Methods raise OSError, or ValueError for a bad name."""

    def __init__(self, root: Path) -> None:
        """Use this directory, which is created with the first copy."""
        self._root = root

    def append(self, files: list[tuple[Fields, int]], data: bytes) -> list[bool]:
        """Write consecutive pieces of `data`, each from an offset to its header's size, and say which were stored.

        Raises CopyError if there is no room.
        """
        make_private(self._root.parent)
        self._root.mkdir(0o700, exist_ok=True)
        require_room(self._root, len(data))
        stored, rest = [], memoryview(data)
        for fields, offset in files:
            header = msgspec.convert(fields | {"updated_s": time.time()}, OutputHeader)
            stored.append(self._write(header, offset, rest[: header.size - offset]))
            rest = rest[header.size - offset :]
        return stored

    def header(self, job_id: int, node: str, stream: str) -> OutputHeader | None:
        """Return the header of a copy, or None if there is none."""
        headers = (self._load(_file_name(name, node, stream) + _HEADER_SUFFIX) for name in record_names(job_id))
        found = (header for header in headers if header and header.job_id == job_id)
        return max(found, key=lambda header: header.updated_s, default=None)  # A new cluster repeats job IDs.

    def read(self, header: OutputHeader, offset: int) -> bytes:
        """Return a chunk of a copy."""
        with self._path(header).open("rb") as file:
            return os.pread(file.fileno(), max(0, min(CHUNK_BYTES, header.size - offset)), offset)

    def headers(self) -> Iterator[OutputHeader]:
        """Yield the headers of all copies."""
        return filter(None, (self._load(path.name) for path in self._root.glob(f"[0-9]*{_HEADER_SUFFIX}")))

    def remove(self, header: OutputHeader) -> None:
        """Delete a copy, unless that of another job has replaced it."""
        path = self._path(header)
        with _lock:
            if self.header(header.job_id, header.node, header.stream):
                path.unlink(missing_ok=True)
                path.with_name(path.name + _HEADER_SUFFIX).unlink()

    def _write(self, header: OutputHeader, offset: int, piece: memoryview) -> bool:
        path = self._path(header)
        with _lock, contextlib.suppress(FileNotFoundError):
            known = self.header(header.job_id, header.node, header.stream)
            if offset and (known is None or known.owner != header.owner or path.stat().st_size < offset):
                return False
            if not offset:  # A reader of the old header must not get another job's output.
                path.with_name(path.name + _HEADER_SUFFIX).unlink(missing_ok=True)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
                file.truncate(offset)
                file.seek(offset)
                write_all(file.fileno(), piece)
            spool.write_record(self._root, path.name + _HEADER_SUFFIX, msgspec.to_builtins(header))
            return True
        return False

    def _load(self, name: str) -> OutputHeader | None:
        record = spool.read_record(self._root, name)
        return msgspec.convert(record, OutputHeader) if record else None

    def _path(self, header: OutputHeader) -> Path:
        return self._root / _file_name(record_names(header.job_id).choose(header.name), header.node, header.stream)


def _file_name(record_name: str, node: str, stream: str) -> str:
    if not re.fullmatch(NODE_PATTERN, node) or stream not in ("stdout", "stderr"):
        raise OSError(errno.EINVAL, "the node or stream is invalid")
    return f"{record_name}.{node}.{stream}"
