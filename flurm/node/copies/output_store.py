"""The copies of other nodes' output files. Each is a plain file beside its header.

As with a node's `output_records`, a later job replaces the copy of one that has no directory. The files are not synced:
that would slow down a stream of short jobs, and their own node has them too. The header has the CRC-32 of each
`CHUNK_BYTES` of the file, so a reader gets neither damage nor what a power failure has left.
"""

import contextlib
import errno
import os
import re
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from flurm.node import spool
from flurm.node.output_records import record_names
from flurm.trees import blob_files
from flurm.trees.blobs import DAMAGED
from flurm.trees.calls import CopyError
from flurm.trees.store import make_private, require_room
from flurm.util.output_errors import write_all
from protocol.job_copies import OutputHeader
from protocol.job_output import CHUNK_BYTES

NODE_PATTERN = "[A-Za-z0-9_][A-Za-z0-9_.-]{0,199}"
_HEADER_SUFFIX = ".json"
_lock = threading.RLock()


class OutputStore:
    """The output files that this node holds. Thread-safe. Methods raise OSError, or ValueError for a bad name."""

    def __init__(self, root: Path) -> None:
        """Use this directory, which is created with the first copy."""
        self._root, self._origins = root, (0, set[str]())

    def append(self, files: list[tuple[OutputHeader, int]], data: bytes) -> list[bool]:
        """Write consecutive pieces of `data`, each from an offset to its header's size, and say which were stored.

        Raises CopyError if there is no room.
        """
        make_private(self._root.parent)
        self._root.mkdir(0o700, exist_ok=True)
        require_room(self._root, len(data))
        stored, rest = [], memoryview(data)
        for sent, offset in files:
            header = msgspec.structs.replace(sent, updated_s=sent.updated_s or time.time())
            stored.append(self._write(header, offset, rest[: header.size - offset]))
            rest = rest[header.size - offset :]
        return stored

    def header(self, job_id: int, node: str, stream: str) -> OutputHeader | None:
        """Return the header of a copy, or None if there is none. Raises CopyError if it is damaged."""
        if header := self.intact_header(job_id, node, stream):
            return header
        for name in record_names(job_id):
            if self._has_lost_header(path := self._root / _file_name(name, node, stream)):
                raise CopyError(DAMAGED, f"{path}{_HEADER_SUFFIX} is damaged")
        return None

    def intact_header(self, job_id: int, node: str, stream: str) -> OutputHeader | None:
        """Return the header of a copy, or None if there is none or it is damaged."""
        headers = (self._load(_file_name(name, node, stream) + _HEADER_SUFFIX) for name in record_names(job_id))
        found = (header for header in headers if header and header.job_id == job_id)
        return max(found, key=lambda header: header.updated_s, default=None)  # A new cluster repeats job IDs.

    def read(self, header: OutputHeader, offset: int) -> bytes:
        """Return a chunk of a copy. Raises CopyError if it is damaged."""
        first = offset - offset % CHUNK_BYTES
        with _lock:  # An append changes the last checksum.
            record = spool.read_record(self._root, self._path(header).name + _HEADER_SUFFIX) or {}
            if record.get("job_id") != header.job_id:
                raise OSError(errno.ENOENT, "the copy has been replaced or deleted")
            chunks = self._read_checked(header, record, first, min(offset + CHUNK_BYTES, record["size"]))
        return chunks[offset - first : max(0, min(offset + CHUNK_BYTES, header.size) - first)]

    def check(self, header: OutputHeader, pause: Callable[[], None]) -> None:
        """Reread a copy, and record its damage."""
        with contextlib.suppress(CopyError):
            for offset in range(0, header.size, CHUNK_BYTES):
                self.read(header, offset)
                pause()

    def find_lost_headers(self) -> None:
        """Record as damaged the copies whose headers cannot be read, and forget those that have been deleted."""
        for path in self._root.glob("[0-9]*.std???"):
            self._has_lost_header(path)
        for mark in self._root.with_name(blob_files.DAMAGED_DIR).glob("[0-9]*"):
            if not any(self._root.glob(f"{mark.name}*")):
                mark.unlink(missing_ok=True)

    def _has_lost_header(self, path: Path) -> bool:
        """Return whether a copy is there without a readable header, and record that."""
        with _lock:
            if not path.exists() or self._load(path.name + _HEADER_SUFFIX):
                return False
            is_blank = not _read_chunk(path.with_name(path.name + _HEADER_SUFFIX), 0, 100).strip(b"\0")
            if is_blank and path.stat().st_mtime < time.time() - time.monotonic():  # The power has failed.
                return False
            if not (mark := self._root.with_name(blob_files.DAMAGED_DIR) / path.name).exists():
                blob_files.note_damage(self._root.parent)
                mark.touch(0o600)
            return True

    def list_damaged(self) -> list[OutputHeader]:
        """Return the copies in which damage has been found, and that have not been sent again since."""
        marks = (self._root.with_name(blob_files.DAMAGED_DIR)).glob("[0-9]*")
        return list(filter(None, (self._load(mark.name + _HEADER_SUFFIX) for mark in marks)))

    def _read_checked(self, header: OutputHeader, record: dict[str, Any], start: int, end: int) -> bytes:
        """Return the whole chunks that cover a range. Release 0.4.0 recorded no checksums. Raises CopyError."""
        chunks, crcs = [], record.get("crcs")
        for offset in range(start, end, CHUNK_BYTES):
            size = min(CHUNK_BYTES, record["size"] - offset)
            chunks.append(chunk := _read_chunk(self._path(header), offset, size))
            if len(chunk) != size or (crcs is not None and crcs[offset // CHUNK_BYTES :][:1] != [zlib.crc32(chunk)]):
                self._note_damage(header, is_cut_off=len(chunk) != size or chunk.endswith(b"\0"))
                raise CopyError(DAMAGED, f"the copy is damaged: {self._path(header)}")
        return b"".join(chunks)

    def _note_damage(self, header: OutputHeader, *, is_cut_off: bool) -> None:
        (mark := self._damage_mark(header)).parent.mkdir(0o700, exist_ok=True)
        is_before_boot = header.updated_s < time.time() - time.monotonic()
        if not (mark.exists() or (is_cut_off and is_before_boot)):  # A power failure says nothing against the disk.
            blob_files.note_damage(self._root.parent)
        mark.touch(0o600)

    def _damage_mark(self, header: OutputHeader) -> Path:
        return self._root.with_name(blob_files.DAMAGED_DIR) / self._path(header).name

    def headers(self) -> Iterator[OutputHeader]:
        """Yield the headers of all copies."""
        return filter(None, (self._load(path.name) for path in self._root.glob(f"[0-9]*{_HEADER_SUFFIX}")))

    def list_origins(self) -> set[str]:
        """Return the nodes whose output this one holds."""
        with contextlib.suppress(FileNotFoundError):
            if (mtime_ns := self._root.stat().st_mtime_ns) != self._origins[0]:
                names = (name.partition(".")[2].rpartition(".stdout")[0] for name in os.listdir(self._root))  # noqa: PTH208
                self._origins = mtime_ns, set(filter(None, names))
        return self._origins[1]

    def remove(self, header: OutputHeader) -> None:
        """Delete a copy, unless that of another job has replaced it."""
        path = self._path(header)
        with _lock:
            if self.intact_header(header.job_id, header.node, header.stream):
                path.unlink(missing_ok=True)
                self._damage_mark(header).unlink(missing_ok=True)
                path.with_name(path.name + _HEADER_SUFFIX).unlink()

    def _write(self, header: OutputHeader, offset: int, piece: memoryview) -> bool:
        path = self._path(header)
        with _lock, contextlib.suppress(FileNotFoundError):
            known = spool.read_record(self._root, path.name + _HEADER_SUFFIX) if offset else {"crcs": []}
            if offset and not (known and _continues(known, header, offset) and path.stat().st_size >= offset):
                return False
            if not offset:  # A reader of the old header must not get another job's output.
                path.with_name(path.name + _HEADER_SUFFIX).unlink(missing_ok=True)
                self._damage_mark(header).unlink(missing_ok=True)
            assert known is not None
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
                file.truncate(offset)
                file.seek(offset)
                write_all(file.fileno(), piece)
            record = msgspec.to_builtins(header) | {"crcs": _extend_crcs(known["crcs"], offset, piece)}
            spool.write_record(self._root, path.name + _HEADER_SUFFIX, record)
            return True
        return False

    def _load(self, name: str) -> OutputHeader | None:
        try:
            return msgspec.convert(spool.read_record(self._root, name), OutputHeader)
        except msgspec.ValidationError:  # It is missing or damaged.
            return None

    def _path(self, header: OutputHeader) -> Path:
        return self._root / _file_name(record_names(header.job_id).choose(header.name), header.node, header.stream)


def _continues(known: dict[str, Any], header: OutputHeader, offset: int) -> bool:
    """Return whether a piece follows what is stored. Otherwise the sender begins again, and all checksums are new."""
    stored = known.get("job_id"), known.get("owner"), known.get("size")
    return "crcs" in known and stored == (header.job_id, header.owner, offset)


def _extend_crcs(crcs: list[int], offset: int, piece: memoryview) -> list[int]:
    while piece:
        length = CHUNK_BYTES - offset % CHUNK_BYTES
        crcs.append(zlib.crc32(piece[:length], crcs.pop() if offset % CHUNK_BYTES else 0))
        offset, piece = offset + length, piece[length:]
    return crcs


def _read_chunk(path: Path, offset: int, size: int) -> bytes:
    try:
        with path.open("rb") as file:
            return os.pread(file.fileno(), size, offset)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EIO):
            raise
        return b""


def _file_name(record_name: str, node: str, stream: str) -> str:
    if not re.fullmatch(NODE_PATTERN, node) or stream not in ("stdout", "stderr"):
        raise OSError(errno.EINVAL, "the node or stream is invalid")
    return f"{record_name}.{node}.{stream}"
