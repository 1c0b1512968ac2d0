"""Snapshot files: the applied state at one log index, written atomically.

A file has a header (magic, format version u32, index u64, term u64, compression u8, configuration length u32, the Raft
configuration, and a CRC-32C u32 of those fields), the content, and a footer (stored content length u64 and its CRC-32C
u32). Version 1, which is still readable, has no configuration. A file is written under a temporary name, synced and
renamed, and then its directory is synced.

The last two snapshots are retained, and log compaction stops at `oldest_index`, so one corrupt file only requires
replaying the log between them. Files are streamed unless the caller asks for the whole content.
"""

import contextlib
import enum
import struct
import threading
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

import google_crc32c
import msgspec

from flurm.portable.files import drop_page_cache
from flurm.raft.records import Configuration
from flurm.storage.errors import CorruptSnapshotError, NewerFormatError, StorageError, from_os_error
from flurm.storage.files import atomic_writer, make_directory, remove_leftovers, write_atomically
from flurm.util.disk_sync import sync_directory

RETAINED_SNAPSHOTS = 2
_START = struct.Struct("<8sI")
_HEADERS = {1: struct.Struct("<8sIQQB"), 2: struct.Struct("<8sIQQBI")}
_FOOTER = struct.Struct("<QI")
_CRC = struct.Struct("<I")
_MAGIC = b"FLURMSNP"
_VERSION = 2
_MAX_FUTURE_VERSION = 64
_MAX_CONFIGURATION_BYTES = 1024 * 1024
_READ_BYTES = 1024 * 1024
_NAME = "snapshot-{:020d}.snap"
_ADVICE = "Restore the state directory from a backup or from another controller."


class Compression(enum.IntEnum):
    """The compression of a snapshot's content. The values are stored on disk."""

    NONE = 0
    ZLIB = 1


class SnapshotInfo(msgspec.Struct, frozen=True):
    """A snapshot file's metadata: its log position, Raft configuration, size and path.

    `configuration` is None if the file has none, which means that a single-member cluster wrote it.
    """

    index: int
    term: int
    configuration: Configuration | None
    size: int
    path: Path


class Snapshot(msgspec.Struct, frozen=True):
    """A loaded snapshot: the encoded state after the entry (`index`, `term`)."""

    index: int
    term: int
    content: bytes
    configuration: Configuration | None = None


class LatestSnapshot(msgspec.Struct, frozen=True):
    """The newest readable snapshot or None, and the errors of any newer corrupt ones."""

    snapshot: Snapshot | None
    damaged: tuple[CorruptSnapshotError, ...] = ()


class LatestSnapshotInfo(msgspec.Struct, frozen=True):
    """The metadata of the newest readable snapshot or None, and the errors of any newer corrupt ones."""

    snapshot: SnapshotInfo | None
    damaged: tuple[CorruptSnapshotError, ...] = ()


class _SupersededError(Exception):
    """A repair has replaced the state that is being written as a snapshot."""


class SnapshotStore:
    """The snapshot files in `directory`. Its methods raise StorageError."""

    def __init__(self, directory: Path) -> None:
        """Create the snapshot directory if needed, and remove the temporary files that a crash left there."""
        self.directory = make_directory(directory)
        self._lock = threading.Lock()
        self._repaired_index = -1
        remove_leftovers(directory)

    def write(
        self,
        index: int,
        term: int,
        chunks: Iterable[bytes],
        configuration: Configuration | bytes | None = None,
        compression: Compression = Compression.ZLIB,
        *,
        is_repair: bool = False,
    ) -> Path:
        """Durably write a snapshot of the state at (`index`, `term`), prune old ones, and return its path.

        `chunks` is streamed. `configuration` is the Raft configuration at that entry, and may already be encoded.
        With `is_repair`, all other snapshots up to `index` hold a wrong state: they are deleted, and those that finish
        later are discarded. Raises StorageError.
        """
        if compression is Compression.ZLIB:
            chunks = _compress(chunks)
        path = self.path(index)
        with contextlib.suppress(_SupersededError), contextlib.ExitStack() as until_renamed:
            with atomic_writer(path) as file:
                file.writelines(_file_chunks(_encode_header(index, term, configuration, compression), chunks))
                until_renamed.enter_context(self._lock)
                if index <= self._repaired_index and not is_repair:
                    raise _SupersededError
            if is_repair:
                self._repaired_index = index
        self._drop_old(min_index=index if is_repair else 0)
        return path

    def install(self, path: Path, configuration: Configuration) -> SnapshotInfo:
        """Verify a snapshot file on the same file system and durably move it into the store.

        `configuration` is added if the file has none. Raises CorruptSnapshotError or StorageError.
        """
        info = self.check(path)
        target = self.path(info.index)
        if info.configuration is None:
            header, chunks = _open_snapshot(path)
            new_header = _encode_header(info.index, info.term, configuration, header.compression)
            write_atomically(target, _file_chunks(new_header, chunks))
        try:
            if info.configuration is None:
                path.unlink()
            else:
                path.replace(target)
            sync_directory(self.directory)
        except OSError as error:
            raise from_os_error("installing snapshot", target, error) from error
        self._drop_old()
        return msgspec.structs.replace(info, configuration=info.configuration or configuration, path=target)

    def newest(self) -> LatestSnapshot:
        """Load the newest intact snapshot, and report any newer corrupt ones."""
        damaged: list[CorruptSnapshotError] = []
        for path in reversed(self.paths()):
            try:
                return LatestSnapshot(self.read(path), tuple(damaged))
            except CorruptSnapshotError as error:
                damaged.append(error)
        return LatestSnapshot(None, tuple(damaged))

    def newest_info(self) -> LatestSnapshotInfo:
        """Find and verify the newest intact snapshot without keeping its content in memory."""
        damaged: list[CorruptSnapshotError] = []
        for path in reversed(self.paths()):
            try:
                return LatestSnapshotInfo(self.check(path), tuple(damaged))
            except CorruptSnapshotError as error:
                damaged.append(error)
        return LatestSnapshotInfo(None, tuple(damaged))

    def find_damage(self) -> list[CorruptSnapshotError]:
        """Verify all snapshots, while others may be written. Raises StorageError or OSError."""
        errors = []
        for path in self.paths():
            try:
                with path.open("rb") as file:
                    drop_page_cache(file.fileno())
                self.check(path)
            except CorruptSnapshotError as error:
                errors.append(error)
            except StorageError, OSError:
                if path.exists():  # Otherwise a newer snapshot has replaced it.
                    raise
        return errors

    def remove(self, paths: Iterable[Path]) -> None:
        """Durably delete those of the snapshot files `paths` that exist. Raises OSError."""
        with self._lock:
            for path in paths:
                path.unlink(missing_ok=True)
            sync_directory(self.directory)

    def oldest_index(self) -> int:
        """Return the index of the oldest snapshot, or 0 if there is none. Later log entries must be retained."""
        paths = self.paths()
        return _index_of(paths[0]) if paths else 0

    def newest_index(self) -> int:
        """Return the index of the newest snapshot file, or 0 if there is none."""
        return max(map(_index_of, self.paths()), default=0)

    @staticmethod
    def read(path: Path) -> Snapshot:
        """Read, verify and decompress a snapshot file. Raises CorruptSnapshotError or StorageError."""
        header, chunks = _open_snapshot(path)
        if header.compression is Compression.ZLIB:
            chunks = _decompress(chunks)
        try:
            content = b"".join(chunks)
        except zlib.error as error:
            raise CorruptSnapshotError(path, 0, f"the snapshot cannot be decompressed: {error}", _ADVICE) from error
        except OSError as error:
            raise from_os_error("reading", path, error) from error
        return Snapshot(header.index, header.term, content, header.configuration)

    @staticmethod
    def check(path: Path) -> SnapshotInfo:
        """Verify a whole snapshot file and return its metadata. Raises CorruptSnapshotError or StorageError."""
        header, chunks = _open_snapshot(path)
        try:
            for _ in chunks:
                pass
            size = path.stat().st_size
        except OSError as error:
            raise from_os_error("reading", path, error) from error
        return SnapshotInfo(header.index, header.term, header.configuration, size, path)

    def path(self, index: int) -> Path:
        """Return the file path for the snapshot at `index`, whether or not it exists."""
        return self.directory / _NAME.format(index)

    def paths(self) -> list[Path]:
        """Return the snapshot files, oldest first."""
        return sorted(self.directory.glob("snapshot-*.snap"))

    def _drop_old(self, min_index: int = 0) -> None:
        """Delete all but the newest RETAINED_SNAPSHOTS snapshots, and any before log index `min_index`."""
        try:
            with self._lock:
                for age, path in enumerate(reversed(self.paths())):
                    if age >= RETAINED_SNAPSHOTS or _index_of(path) < min_index:
                        path.unlink()
                sync_directory(self.directory)
        except OSError as error:
            raise from_os_error("removing old snapshots in", self.directory, error) from error


def _index_of(path: Path) -> int:
    """Return the Raft log index in a snapshot's file name."""
    return int(path.stem.removeprefix("snapshot-"))


class _Header(msgspec.Struct, frozen=True):
    """The decoded header of a snapshot file: its Raft log position, compression and membership."""

    index: int
    term: int
    compression: Compression
    configuration: Configuration | None


def _encode_header(
    index: int, term: int, configuration: Configuration | bytes | None, compression: Compression
) -> bytes:
    """Encode a snapshot file's checksummed header; the Raft `configuration` may already be encoded."""
    encoded = configuration.encode() if isinstance(configuration, Configuration) else configuration or b""
    header = _HEADERS[_VERSION].pack(_MAGIC, _VERSION, index, term, compression, len(encoded)) + encoded
    return header + _CRC.pack(google_crc32c.value(header))


def _file_chunks(header: bytes, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the bytes of a snapshot file: the header, the stored content and the footer."""
    yield header
    length, crc = 0, 0
    for chunk in chunks:
        length, crc = length + len(chunk), google_crc32c.extend(crc, chunk)
        yield chunk
    yield _FOOTER.pack(length, crc)


def _compress(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the pieces of one zlib stream of all chunks, compressed at the fastest level."""
    compressor = zlib.compressobj(level=1)
    for chunk in chunks:
        yield compressor.compress(chunk)
    yield compressor.flush()


def _decompress(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the decompressed pieces of a zlib stream that is split into chunks."""
    decompressor = zlib.decompressobj()
    for chunk in chunks:
        yield decompressor.decompress(chunk)
    yield decompressor.flush()


def _open_snapshot(path: Path) -> tuple[_Header, Iterator[bytes]]:
    """Return a snapshot file's header and an iterator that verifies its stored content while reading it."""
    try:
        file = path.open("rb")
        try:
            header = _read_header(path, file)
        except BaseException:
            file.close()
            raise
    except OSError as error:
        raise from_os_error("reading", path, error) from error
    return header, _read_content(path, file)


def _read_header(path: Path, file: BinaryIO) -> _Header:
    """Read and verify the header of an open snapshot file. Raises CorruptSnapshotError or NewerFormatError."""
    start = file.read(_START.size)
    magic, version = _START.unpack(start) if len(start) == _START.size else (start, 0)
    if magic != _MAGIC or version not in _HEADERS:
        problem = f"expected a snapshot of format version 1 or {_VERSION}, found {magic!r} of version {version}"
        if magic == _MAGIC and _VERSION < version <= _MAX_FUTURE_VERSION and not _has_known_header(path, file):
            raise NewerFormatError(path, problem)
        raise CorruptSnapshotError(path, 0, problem, _ADVICE)
    return _read_header_as(version, path, file)


def _has_known_header(path: Path, file: BinaryIO) -> bool:
    """Return whether the header's checksum fits a known format, so that only its version number is damaged."""
    for version in _HEADERS:
        with contextlib.suppress(CorruptSnapshotError):
            _read_header_as(version, path, file)
            return True
    return False


def _read_header_as(version: int, path: Path, file: BinaryIO) -> _Header:
    """Read and verify a snapshot's header, assuming the format `version`."""
    layout = _HEADERS[version]
    file.seek(_START.size)
    data = _START.pack(_MAGIC, version) + file.read(layout.size - _START.size)
    fields = layout.unpack(data) if len(data) == layout.size else (0, 0, 0, 0, 0)
    _, _, index, term, compression, *length = fields
    if length and length[0] <= _MAX_CONFIGURATION_BYTES:
        data += file.read(length[0])
    crc, actual = file.read(_CRC.size), google_crc32c.value(data)
    if crc != _CRC.pack(actual):
        problem = f"expected a snapshot header with CRC-32C {crc[::-1].hex()}, found {actual:08x}"
        raise CorruptSnapshotError(path, 0, problem, _ADVICE)
    encoded = data[layout.size :]
    try:
        configuration = Configuration.decode(encoded) if encoded else None
        return _Header(index, term, Compression(compression), configuration)
    except (ValueError, msgspec.DecodeError) as error:
        raise NewerFormatError(path, str(error)) from error


def _read_content(path: Path, file: BinaryIO) -> Iterator[bytes]:
    """Yield a snapshot file's stored content after its header, verify the footer, and close the file."""
    with file:
        start = file.tell()
        length, crc, tail = 0, 0, b""
        while block := file.read(_READ_BYTES):
            block = tail + block
            chunk, tail = block[: -_FOOTER.size], block[-_FOOTER.size :]
            length, crc = length + len(chunk), google_crc32c.extend(crc, chunk)
            yield chunk
        expected_length, expected = _FOOTER.unpack(tail) if len(tail) == _FOOTER.size else (0, 0)
        if len(tail) < _FOOTER.size or expected_length != length or expected != crc:
            expectation = f"expected {expected_length} bytes with CRC-32C {expected:08x}"
            raise CorruptSnapshotError(path, start, f"{expectation}, found {length} with {crc:08x}", _ADVICE)
