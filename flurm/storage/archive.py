"""A streaming writer of `.tar.gz` archives, for backups with hundreds of thousands of small files.

`tarfile.TarFile` keeps an object for each member that it has written. This writer needs constant memory.
"""

import gzip
import hashlib
import io
import tarfile
import time
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from flurm.storage.files import atomic_writer
from flurm.util.throttle import yield_cpu, yielding

_COMPRESSION_LEVEL = 3
_BUFFER_BYTES = 256 * 1024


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
    header = tarfile.TarInfo()
    header.mode, header.mtime = 0o600, int(time.time())
    with (
        atomic_writer(file) as raw,
        gzip.GzipFile(filename="", mode="wb", compresslevel=_COMPRESSION_LEVEL, fileobj=raw) as compressed,
        io.BufferedWriter(compressed, _BUFFER_BYTES) as tar,
    ):
        for name, content in members:
            header.name, header.size = name, len(content)
            tar.write(header.tobuf())
            for chunk in (content,) if isinstance(content, bytes) else content:
                tar.write(chunk)
                yield_cpu()
            tar.write(bytes(-len(content) % tarfile.BLOCKSIZE))
        tar.write(bytes(2 * tarfile.BLOCKSIZE))
        tar.write(bytes(-tar.tell() % tarfile.RECORDSIZE))
