"""A streaming writer of `.tar.gz` archives, for backups with hundreds of thousands of small files.

`tarfile` keeps an object for each member that it has written, and takes longer to format a header than to compress a
job script. This writer produces POSIX ustar archives of regular files with short names, in constant memory.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import tarfile
import time
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from flurm.storage.errors import StorageError
from flurm.storage.files import atomic_writer
from flurm.util.throttle import yield_cpu, yielding

__all__ = ["CompressedContent", "write_archive"]

_COMPRESSION_LEVEL = 3
_BUFFER_BYTES = 256 * 1024
_NAME_BYTES = 100
_MAX_FILE_BYTES = 8**11 - 1
_REGULAR_FILE = b"0" + bytes(_NAME_BYTES) + b"ustar\x0000"
"""The header fields after the checksum: file type, link target, magic and version."""
_CHECKSUM_BASE = sum(b" " * 8 + _REGULAR_FILE)


class CompressedContent:
    """A large file's content, held compressed in memory, because its size and hash are written before it."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        """Compress, measure and hash `chunks`."""
        self._chunks: list[bytes] = []
        self._size, checksum = 0, hashlib.sha256()
        for chunk in yielding(chunks, every=1):
            self._chunks.append(zlib.compress(chunk, 1))
            self._size += len(chunk)
            checksum.update(chunk)
        self.sha256 = checksum.hexdigest()

    def __len__(self) -> int:
        """Return the uncompressed size in bytes."""
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the original chunks."""
        return map(zlib.decompress, self._chunks)


def write_archive(file: Path, members: Iterable[tuple[str, bytes | CompressedContent]]) -> None:
    """Atomically write a .tar.gz of (name, content) members with mode 0600. Raises StorageError."""
    now_s = int(time.time())
    with (
        atomic_writer(file) as raw,
        gzip.GzipFile(filename="", mode="wb", compresslevel=_COMPRESSION_LEVEL, fileobj=raw) as compressed,
        io.BufferedWriter(compressed, _BUFFER_BYTES) as tar,
    ):
        for name, content in members:
            tar.write(_encode_header(name, len(content), now_s))
            for chunk in (content,) if isinstance(content, bytes) else content:
                tar.write(chunk)
                yield_cpu()
            tar.write(bytes(-len(content) % tarfile.BLOCKSIZE))
        tar.write(bytes(2 * tarfile.BLOCKSIZE))
        tar.write(bytes(-tar.tell() % tarfile.RECORDSIZE))


def _encode_header(name: str, size: int, mtime_s: int) -> bytes:
    """Encode the ustar header of a regular file that belongs to root. Raises StorageError if it does not fit."""
    encoded = name.encode()
    if len(encoded) > _NAME_BYTES or size > _MAX_FILE_BYTES:
        raise StorageError(f"cannot archive {name} ({size} bytes): its name or size exceeds the limit of tar")
    fields = encoded.ljust(_NAME_BYTES, b"\0") + b"%07o\0%07o\0%07o\0%011o\0%011o\0" % (0o600, 0, 0, size, mtime_s)
    checksum = b"%06o\0 " % (sum(fields) + _CHECKSUM_BASE)
    return (fields + checksum + _REGULAR_FILE).ljust(tarfile.BLOCKSIZE, b"\0")
