"""Pack files: many small blobs in one append-only file, with one fdatasync for all waiting writers.

A record is a u32 length, the 32-byte SHA-256, a u32 CRC-32C of those two, and the content. The index is kept in memory
and rebuilt on open. Content is verified on every read.

`put` is thread-safe and uses group commit: the first caller writes for all waiting callers, so n callers share about
one sync. `stage` writes without syncing, and `sync` makes staged blobs durable without blocking writers.

The file `synced` (u64 pack number, u64 offset, u32 CRC-32C) records how far the packs are durable. It is written after
each `sync` and on open. A power failure may have torn later records, so those are verified and dropped if unreadable;
the caller stages them again. Unreadable data before that point is reported as corruption. A pack with a torn tail is
left as it is and never appended to again.
"""

import contextlib
import hashlib
import os
import struct
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import BinaryIO

import google_crc32c

from flurm.portable.files import drop_page_cache
from flurm.storage.errors import BlobsLostError, CorruptBlobError, StorageError, from_os_error
from flurm.storage.files import Device, make_directory, remove_leftovers, write_atomically
from flurm.util.disk_sync import sync_directory
from flurm.util.throttle import yield_cpu, yielding

PACK_BYTES = 16 * 1024 * 1024
MAX_GARBAGE_AGE_S = 86400.0
"""A pack of this age is rewritten for a single deleted blob, which may hold a secret."""
_HEAD = struct.Struct("<I32s")
_CRC = struct.Struct("<I")
_OVERHEAD = _HEAD.size + _CRC.size
_OFFSET_BITS, _LENGTH_BITS = 48, 32
_SCAN_BUFFER_BYTES = 256 * 1024
_NAME = "pack-{:010d}.blobs"
_SYNCED = struct.Struct("<QQ")
_ADVICE = "Restore the file from a backup, or resubmit the job that needs it."


def _encode_location(pack: int, offset: int, length: int) -> int:
    """Combine a blob's pack number, byte offset and length in one integer.

    The index has two blobs for each job. A tuple would take three times the memory and burden the garbage collector.
    """
    return (pack << _OFFSET_BITS | offset) << _LENGTH_BITS | length


def _decode_location(location: int) -> tuple[int, int, int]:
    """Split the result of `_encode_location` into the pack number, byte offset and length."""
    position, length = divmod(location, 1 << _LENGTH_BITS)
    pack, offset = divmod(position, 1 << _OFFSET_BITS)
    return pack, offset, length


class _WriteBatch:
    """The blobs written with one sync, from all callers that arrived during the previous write."""

    def __init__(self) -> None:
        """Start an empty, unwritten batch of job scripts and environments that will share one sync."""
        self.blobs: dict[str, bytes] = {}
        self.done = False
        self.error: StorageError | None = None


class PackFiles:
    """Append-only files that each hold many small job scripts and environments (blobs), and their index.

    Its methods raise StorageError. `damaged` lists the corruption found on open, and `torn` the unsynced records lost
    to a power failure. With `read_only`, opening changes nothing and is safe while another process writes.
    """

    def __init__(
        self,
        directory: Path,
        pack_bytes: int = PACK_BYTES,
        device: Device | None = None,
        read_only: bool = False,
    ) -> None:
        """Open or create `directory` and index the job scripts and environments in its pack files.

        A new pack is begun once the current one has `pack_bytes`. `device` performs the low-level writes. With
        `read_only`, nothing on disk changes. Raises StorageError.
        """
        self.directory = directory if read_only else make_directory(directory)
        self._read_only = read_only
        self.pack_bytes = pack_bytes
        self.syncs = 0
        self.damaged: list[CorruptBlobError] = []
        self.torn: list[CorruptBlobError] = []
        self._device = device or Device()
        self._index: dict[str, int] = {}
        """Each blob's encoded location, by digest."""
        self._is_closed = False
        self._compaction_lock = threading.Lock()
        """Held for each step of a compaction, because another process may own the directory after `close`."""
        self._fd = -1
        self._current_pack = 0
        self._end = 0
        self._changed = threading.Condition()
        self._next_batch = _WriteBatch()
        self._writing = False
        self._volatile: dict[str, int] = {}
        """Staged blobs that are not yet known to be durable: digest to pack number."""
        self._suspect: set[str] = set()
        """Staged blobs whose sync failed, so that their state on disk is unknown."""
        self._lost: set[str] = set()
        """Blobs that were unreadable after a failed sync. The caller must stage them again."""
        self._unsynced: dict[int, int] = {}
        """Packs with staged blobs: number to a separate descriptor, so that no other sync consumes its errors."""
        self._is_directory_synced = True
        self._directory_lock = threading.Lock()
        self._sync_lock = threading.Lock()
        try:
            self._open()
        except OSError as error:
            raise from_os_error("opening the stored job scripts and environments in", directory, error) from error

    def __contains__(self, digest: str) -> bool:
        """Return whether a pack file holds the blob with this SHA-256 digest, durably or not."""
        return digest in self._index

    def iter_digests(self) -> Iterator[str]:
        """Iterate over the digests of the stored blobs, and of those lost in a failed sync and not yet rewritten."""
        return chain(list(self._index), list(self._lost))

    def put(self, blobs: Mapping[str, bytes]) -> None:
        """Make ``blobs`` (digest to content) durable together with those of other callers. Raises StorageError."""
        with self._changed:
            batch = self._next_batch
            batch.blobs.update(blobs)
            while self._writing and not batch.done:
                self._changed.wait()
            if not batch.done:
                self._next_batch = _WriteBatch()
                self._writing = True
        if not batch.done:
            self._write_batch(batch)
        if batch.error is not None:
            raise batch.error

    def stage(self, blobs: Mapping[str, bytes]) -> None:
        """Write blobs, keyed by digest, so that they are readable now and durable after `sync`."""
        with self._changed:  # The write does not wait for the disk, so the lock may be held throughout.
            while self._writing:
                self._changed.wait()
            try:
                self._append(blobs, sync=False)
            except OSError as error:
                raise from_os_error(
                    "appending job scripts and environments to", self._path(self._current_pack), error
                ) from error

    def is_intact(self, digest: str) -> bool:
        """Return whether a blob is stored and no sync of it has failed."""
        return digest in self._index and digest not in self._suspect

    def is_durable(self, digest: str) -> bool:
        """Return whether a blob is stored and synced to disk."""
        return digest in self._index and digest not in self._volatile

    def sync(self) -> None:
        """Make durable all blobs that `stage` wrote without syncing, and do not block concurrent writers.

        Raises StorageError. After a failed sync, the next call rewrites the affected blobs to another pack. If any
        cannot be read back, every call raises BlobsLostError until they are staged again or removed.
        """
        with self._sync_lock:
            to_rewrite = self._read_suspect_blobs()
            if to_rewrite:
                self.stage(to_rewrite)
            with self._exclusive_writer():
                unsynced, self._unsynced = self._unsynced, {}
                staged, position = dict(self._volatile), (self._current_pack, self._end)
            try:
                if unsynced:
                    self._sync_packs(unsynced, staged)
                    self._mark_synced(*position)
            finally:
                self._read_suspect_blobs()
                if self._lost:
                    raise BlobsLostError(self.directory, len(self._lost))

    def _read_suspect_blobs(self) -> dict[str, bytes]:
        """Return the contents of the blobs whose sync failed, and mark the unreadable ones as lost."""
        contents = {}
        for digest in list(self._suspect):
            try:
                contents[digest] = self.get(digest)
            except KeyError:
                pass  # It was removed concurrently.
            except CorruptBlobError:
                self.remove([digest])
                self._lost.add(digest)
        return contents

    def _sync_packs(self, unsynced: dict[int, int], staged: dict[str, int]) -> None:
        """Sync the pack files in `unsynced`, and mark the blobs in `staged` as durable.

        `unsynced` maps pack numbers to descriptors, which are closed. `staged` maps digests to pack numbers. On
        failure, mark those blobs for rewriting and raise StorageError.
        """
        try:
            for fd in unsynced.values():
                self._device.sync(fd)
            self._sync_directory()
        except OSError as error:
            with self._exclusive_writer():
                self._suspect.update(staged.keys() & self._volatile.keys())
                if self._current_pack in unsynced:
                    self._close_pack()
            raise from_os_error(
                "flushing job scripts and environments to disk (fsync) in", self.directory, error
            ) from error
        finally:
            for fd in unsynced.values():
                os.close(fd)
        self.syncs += 1
        for digest, number in staged.items():
            if self._volatile.get(digest) == number:
                self._volatile.pop(digest, None)

    def get(self, digest: str) -> bytes:
        """Return a blob's verified content. Raises KeyError, CorruptBlobError or StorageError."""
        location = self._index[digest]
        pack, offset, length = _decode_location(location)
        try:
            # Creating a Path and a file object would take longer than the read.
            fd = os.open(f"{self.directory}/{_NAME.format(pack)}", os.O_RDONLY | os.O_CLOEXEC)
            try:
                data = os.pread(fd, length, offset)
            finally:
                os.close(fd)
        except OSError as error:
            if self._index.get(digest) != location:
                return self.get(digest)
            raise from_os_error("reading a job script or environment from", self._path(pack), error) from error
        if hashlib.sha256(data).hexdigest() != digest:
            raise CorruptBlobError(
                self._path(pack),
                offset,
                f"checksum mismatch in a job script or environment: expected content with SHA-256 {digest}",
                _ADVICE,
            )
        return data

    def remove(self, digests: Iterable[str]) -> None:
        """Remove blobs from the index. Their space is reclaimed when their pack is compacted."""
        for digest in digests:
            self._index.pop(digest, None)
            self._volatile.pop(digest, None)
            self._suspect.discard(digest)
            self._lost.discard(digest)

    def find_damage(self) -> list[CorruptBlobError]:
        """Verify the packs while they are in use, and return their errors, including those in `damaged`."""
        errors = [error for error in self.damaged if error.path.exists()]
        for number, digests in self._usage_by_pack()[0].items():
            try:
                self._verify_pack(number, digests)
            except CorruptBlobError as error:
                errors.append(error)
        return errors

    def _get_for_repair(self, digest: str) -> bytes:
        """Return a blob as `get` does, but treat a deleted pack file as corrupt."""
        try:
            return self.get(digest)
        except StorageError as error:
            if not isinstance(error.__cause__, FileNotFoundError):
                raise
            raise CorruptBlobError(Path(error.__cause__.filename), 0, "the file is missing", _ADVICE) from error

    def _verify_pack(self, number: int, digests: Iterable[str]) -> None:
        """Raise CorruptBlobError unless the blobs are intact, and the next start would find them in their pack."""
        path, offset, last_start = self._path(number), 0, 0
        for digest in yielding(digests, every=10):
            with contextlib.suppress(KeyError):  # It was removed concurrently.
                self._get_for_repair(digest)
                pack, start, _ = _decode_location(self._index[digest])
                last_start = max(last_start, start if pack == number else 0)
        with contextlib.suppress(FileNotFoundError), path.open("rb", _SCAN_BUFFER_BYTES) as file:
            while file.seek(offset) < last_start:
                head = file.read(_HEAD.size)
                if file.read(_CRC.size) != _CRC.pack(google_crc32c.value(head)):
                    raise CorruptBlobError(path, offset, "checksum mismatch in a record header", _ADVICE)
                offset += _OVERHEAD + _HEAD.unpack(head)[0]
                yield_cpu()

    def discard(self, path: Path) -> None:
        """Move the intact blobs of a damaged or torn pack elsewhere, and delete it. Raises StorageError or OSError."""
        number, intact = _pack_number(path), {}
        with self._exclusive_writer():
            if number == self._current_pack:
                self._close_pack()
        for digest in yielding(self._usage_by_pack()[0][number], every=10):
            try:
                with contextlib.suppress(KeyError):
                    intact[digest] = self._get_for_repair(digest)
            except CorruptBlobError:
                self.remove([digest])
        with self._compaction_lock:
            if not self._is_closed:
                self.stage(intact)
                self.sync()
                path.unlink(missing_ok=True)
                self.damaged = [error for error in self.damaged if error.path != path]
                self.torn = [error for error in self.torn if error.path != path]

    def compact(self) -> int:
        """Rewrite packs that are mostly unused, or old and partly so. Return the bytes freed. Raises StorageError."""
        freed, emptied = 0, []
        current_pack = self._current_pack  # Read it first: earlier packs gain no blobs while the index is scanned.
        current_end = self._end
        digests_by_pack, bytes_by_pack = self._usage_by_pack()
        if bytes_by_pack[current_pack] < current_end:
            self._leave_pack(current_pack)  # The next compaction can then rewrite it.
        for path in yielding(self._paths(), every=1):
            with self._compaction_lock:
                if self._is_closed or (number := _pack_number(path)) >= current_pack:
                    break
                if not path.exists():  # A repair has discarded it.
                    continue
                live, used, size = digests_by_pack[number], bytes_by_pack[number], (status := path.stat()).st_size
                is_old = abs(time.time() - status.st_mtime) >= MAX_GARBAGE_AGE_S
                if live and (used >= size or (used * 2 >= size and not is_old)):
                    continue
                if live:
                    self.stage(self._read_existing(live))
            emptied.append(path)
            freed += size - used
        with self._compaction_lock:
            if self._is_closed or not emptied:
                return 0
            self.sync()
            for path in emptied:
                path.unlink(missing_ok=True)
        return freed

    def _leave_pack(self, number: int) -> None:
        """Begin a new pack, if that is still the current one. Raises StorageError."""
        with self._compaction_lock, self._exclusive_writer():
            try:
                if number == self._current_pack and not self._is_closed:
                    self._begin_pack()
            except OSError as error:
                raise from_os_error("creating a file for job scripts in", self.directory, error) from error

    def _usage_by_pack(self) -> tuple[defaultdict[int, list[str]], Counter[int]]:
        """Return the digests of the stored blobs and the bytes that they occupy, both by pack number."""
        digests, sizes = defaultdict[int, list[str]](list), Counter[int]()
        for digest in yielding(list(self._index)):
            if (location := self._index.get(digest)) is not None:
                pack, _, length = _decode_location(location)
                digests[pack].append(digest)
                sizes[pack] += length + _OVERHEAD
        return digests, sizes

    def _read_existing(self, digests: Iterable[str]) -> dict[str, bytes]:
        """Return the contents of the given blobs, skipping any that were removed concurrently."""
        contents = {}
        for digest in digests:
            with contextlib.suppress(KeyError):
                contents[digest] = self.get(digest)
        return contents

    def close(self) -> None:
        """Close the files without syncing. A running compaction first finishes its current step, and then stops."""
        with self._compaction_lock:
            self._is_closed = True
        self._close_pack()
        while self._unsynced:
            os.close(self._unsynced.popitem()[1])

    def _close_pack(self) -> None:
        """Close the pack file being appended to, without syncing, so that the next write begins a new one."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    @contextlib.contextmanager
    def _exclusive_writer(self) -> Iterator[None]:
        """Wait until no other thread is writing, and exclude other writers for the duration of the block."""
        with self._changed:
            while self._writing:
                self._changed.wait()
            self._writing = True
        try:
            yield
        finally:
            with self._changed:
                self._writing = False
                self._changed.notify_all()

    def _write_batch(self, batch: _WriteBatch) -> None:
        """Append and sync a batch of blobs, record any error in it, and wake the threads waiting to write."""
        try:
            self._append(batch.blobs, sync=True)
        except OSError as error:
            batch.error = from_os_error(
                "appending job scripts and environments to", self._path(self._current_pack), error
            )
        except BaseException as error:
            batch.error = StorageError(
                f"storage error while appending job scripts and environments to "
                f"{self._path(self._current_pack)}: {error!r}"
            )
            raise
        finally:
            with self._changed:
                batch.done = True
                self._writing = False
                self._changed.notify_all()

    def _append(self, blobs: Mapping[str, bytes], sync: bool) -> None:
        """Append blobs, keyed by digest, to the current pack file or a new one, and index them.

        They are durable on return only if `sync` is true. The caller must be the only writer. Raises OSError.
        """
        if self._fd < 0 or self._end >= self.pack_bytes:
            self._begin_pack()
        if not sync and self._current_pack not in self._unsynced:
            self._unsynced[self._current_pack] = os.open(self._path(self._current_pack), os.O_RDWR | os.O_CLOEXEC)
        locations, records, offset = {}, [], self._end
        for digest, content in blobs.items():
            head = _HEAD.pack(len(content), bytes.fromhex(digest))
            records.append(head + _CRC.pack(google_crc32c.value(head)) + content)
            locations[digest] = _encode_location(self._current_pack, offset + _OVERHEAD, len(content))
            offset += len(records[-1])
        self._write(b"".join(records))
        if sync:
            self._sync_pack()
            self.syncs += 1
        self._end = offset
        for digest in locations:
            self._suspect.discard(digest)
            self._lost.discard(digest)
            if sync:
                self._volatile.pop(digest, None)
            else:
                self._volatile[digest] = self._current_pack
        self._index.update(locations)

    def _write(self, data: bytes) -> None:
        """Append `data`. A failed write is truncated away, and if that fails too, the pack is closed."""
        try:
            self._device.write(self._fd, data, self._end)
        except OSError:
            try:
                self._device.truncate(self._fd, self._end)
            except OSError:
                self._close_pack()
            raise

    def _sync_pack(self) -> None:
        """Sync the current pack file and its directory entry.

        On failure, close it, mark its unsynced blobs for rewriting and raise OSError.
        """
        try:
            self._device.sync(self._fd)
            self._sync_directory()
        except OSError:
            self._suspect.update(
                digest for digest, number in self._volatile.copy().items() if number == self._current_pack
            )
            self._close_pack()
            raise

    def _begin_pack(self) -> None:
        """Close the current pack file and create the next one, without syncing its directory entry."""
        self._close_pack()
        path = self._path(self._current_pack + 1)
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with self._directory_lock:
            self._is_directory_synced = False
        self._current_pack += 1
        self._end = 0

    def _sync_directory(self) -> None:
        """Sync the directory if a pack file has been created since it was last synced."""
        with self._directory_lock:
            if not self._is_directory_synced:
                sync_directory(self.directory)
                self._is_directory_synced = True

    def _open(self) -> None:
        """Rebuild the blob index from the pack files and, unless read-only, prepare them for writing.

        The last pack is reopened for appending if it is readable to its end, and everything found is recorded as
        durable.
        """
        if not self._read_only:
            remove_leftovers(self.directory)
        paths = self._paths()
        synced = self._read_synced_position() or (_pack_number(paths[-1]) if paths else 0, 0)
        for path in paths:
            self._current_pack = _pack_number(path)
            with path.open("rb", _SCAN_BUFFER_BYTES) as file:
                if self._current_pack >= synced[0]:  # After a failed sync, cached pages can differ from the disk.
                    os.fsync(file.fileno())
                    drop_page_cache(file.fileno())
                self._end = self._scan(path, file, synced)
        if self._read_only:
            return
        if paths and self._end == paths[-1].stat().st_size:
            self._fd = os.open(paths[-1], os.O_RDWR | os.O_CLOEXEC)
        if (self._current_pack, self._end) != self._read_synced_position():
            sync_directory(self.directory)
            self._mark_synced(self._current_pack, self._end)

    def _mark_synced(self, number: int, offset: int) -> None:
        """Record in the file `synced` that all data up to byte `offset` of pack `number` is durable."""
        data = _SYNCED.pack(number, offset)
        write_atomically(self.directory / "synced", [data, _CRC.pack(google_crc32c.value(data))])

    def _read_synced_position(self) -> tuple[int, int] | None:
        """Return the (pack number, offset) up to which data is durable, or None if it is not validly recorded."""
        try:
            data = (self.directory / "synced").read_bytes()
        except FileNotFoundError:
            return None
        if len(data) != _SYNCED.size + _CRC.size or data[_SYNCED.size :] != _CRC.pack(
            google_crc32c.value(data[: _SYNCED.size])
        ):
            return None
        number, offset = _SYNCED.unpack_from(data)
        return number, offset

    def _scan(self, path: Path, file: BinaryIO, synced: tuple[int, int]) -> int:
        """Index the blobs in a pack file, and return the offset up to which it is readable.

        Content from `synced` (pack number, offset) onward is verified, because a power failure may have torn it.
        """
        size, offset, number = os.fstat(file.fileno()).st_size, 0, _pack_number(path)
        while offset < size:
            start = file.seek(offset) + _OVERHEAD
            head = file.read(_HEAD.size)
            intact = file.read(_CRC.size) == _CRC.pack(google_crc32c.value(head))
            length, digest = _HEAD.unpack(head) if intact else (0, b"")
            is_unsynced = (number, offset) >= synced
            problems = self.torn if is_unsynced else self.damaged
            if not intact or start + length > size:
                problem = f"expected a stored job script or environment, found {size - offset} bytes of invalid data"
                problems.append(CorruptBlobError(path, offset, problem, "The invalid bytes were left in the file."))
                return offset
            if not is_unsynced or hashlib.sha256(file.read(length)).digest() == digest:
                self._index[digest.hex()] = _encode_location(number, start, length)
            else:
                problem = (
                    f"checksum mismatch in a job script or environment: expected content with SHA-256 {digest.hex()}"
                )
                problems.append(CorruptBlobError(path, start, problem, _ADVICE))
            offset = start + length
        return offset

    def _paths(self) -> list[Path]:
        """Return the paths of the existing pack files, oldest first."""
        return sorted(self.directory.glob("pack-*.blobs"))

    def _path(self, number: int) -> Path:
        """Return the path of the pack file with this sequence number, whether or not it exists."""
        return self.directory / _NAME.format(number)


def _pack_number(path: Path) -> int:
    """Return the sequence number in a file name of the form `pack-N.blobs`."""
    return int(path.stem.removeprefix("pack-"))
