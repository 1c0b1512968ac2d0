"""The segment log: Raft entries in numbered files, appended in batches of one write and one fdatasync.

A segment is named after the index of its first entry. Only the last one is written, and a new one starts when it is
full. A prefix is removed by deleting segments after a snapshot, and a suffix by truncation when another leader's
entries replace it. Each entry's offset is kept in memory (8 bytes).

Segments are preallocated, so a sync has no length or block metadata to write. On ext4 this made the median append of
350 bytes to 50 kB a sixth to a quarter faster. If space is short or the file system lacks support, the file grows as it
is written. Unused space is trimmed when the next segment starts or the log is closed.

**Disk failures.** A failed write is undone by truncation, and the log stays usable. A failed sync is different: the
kernel marks the pages clean although they never reached the disk, so a second sync would succeed, and reads would
return data that a power failure would lose. The log then raises `LogPoisonedError` until it is reopened. Opening drops
the files from the page cache, so that recovery sees only what is on disk.

The log is not thread-safe. File names and lengths are synced before anything depends on them, and each deletion is
synced before the next, so a crash can leave a shorter log but never a gap.
"""

import contextlib
import os
from array import array
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.portable.files import drop_page_cache
from flurm.raft.records import Entry
from flurm.storage.errors import CorruptLogError, LogPoisonedError, StorageError, from_os_error
from flurm.storage.files import Device, make_directory
from flurm.storage.records import (
    HEADER_SIZE,
    MAX_PAYLOAD_BYTES,
    InvalidRecordError,
    decode_record,
    encode_header,
    encode_record,
)
from flurm.storage.recovery import DAMAGE_ADVICE, SegmentScan, TornTail, scan_segment
from flurm.util.disk_sync import sync_directory

SEGMENT_BYTES = 16 * 1024 * 1024
_MIN_FREE_SEGMENTS = 16
"""Preallocate only if the disk has room for this many segments."""
_NAME = "log-{:020d}.seg"


class Extent(NamedTuple):
    """The synced bytes of a segment file. They stay the same for as long as `truncations` does."""

    path: Path
    end: int
    truncations: int


class _Segment:
    """One file of the Raft log and the offsets of its entries."""

    def __init__(self, path: Path, scan: SegmentScan) -> None:
        """Describe the Raft log file at `path` by the indexes and record offsets in `scan`."""
        self.path = path
        self.first_index = scan.first_index
        self.previous_term = scan.previous_term
        self.offsets = scan.offsets
        self.end = scan.end

    @property
    def last_index(self) -> int:
        """The index of the last Raft entry in this file, or `first_index - 1` if it is empty."""
        return self.first_index + len(self.offsets) - 1

    def read(self, first: int, last: int) -> Iterator[Entry]:
        """Yield this file's Raft entries from index `first` to `last` inclusive. Raises CorruptLogError."""
        if first > last:
            return
        start = self.offsets[first - self.first_index]
        stop = self.offsets[last + 1 - self.first_index] if last < self.last_index else self.end
        with self.path.open("rb") as file:
            data = os.pread(file.fileno(), stop - start, start)
        offset = 0
        while offset < len(data):
            try:
                record = decode_record(data, offset)
            except InvalidRecordError as error:
                raise CorruptLogError(self.path, start + offset, str(error), DAMAGE_ADVICE) from None
            yield record.entry
            offset = record.end


class SegmentLog:
    """The durable Raft log in `directory`. Opening recovers it, and `torn` describes any truncated tail.

    In an empty directory, the log starts after the entry (`base_index`, `base_term`). Raises CorruptLogError for damage
    that a crash cannot explain, and StorageError for I/O failures.
    """

    def __init__(
        self,
        directory: Path,
        base_index: int = 0,
        base_term: int = 0,
        segment_bytes: int = SEGMENT_BYTES,
        device: Device | None = None,
        check_end: Callable[[int, TornTail | None], None] = lambda last_index, torn: None,
    ) -> None:
        """Open or create the Raft log in `directory`, discarding any write that a crash interrupted.

        A new log starts after the entry (`base_index`, `base_term`). `segment_bytes` is the size of each file, and
        `device` performs the low-level writes. `check_end` gets the last readable index and any unreadable bytes after
        it, before they are discarded. Raises CorruptLogError or StorageError.
        """
        self.directory = make_directory(directory)
        self.segment_bytes = segment_bytes
        self.torn: TornTail | None = None
        self._device = device or Device()
        self._poison_reason: str | None = None
        self._fd = -1
        self._truncations = 0
        self._segments: list[_Segment] = []
        self._last_term = base_term
        try:
            self._recover(check_end)
            if not self._segments:
                self._begin_segment(base_index + 1)
        except OSError as error:
            raise from_os_error("opening the Raft log in", directory, error) from error

    @property
    def first_index(self) -> int:
        """The index of the oldest entry, or `last_index + 1` if the log is empty."""
        return self._segments[0].first_index

    @property
    def base(self) -> tuple[int, int]:
        """Index and term of the entry before the first one."""
        return self._segments[0].first_index - 1, self._segments[0].previous_term

    @property
    def last_index(self) -> int:
        """The index of the newest entry. All entries up to it are durable."""
        return self._segments[-1].last_index

    @property
    def last_term(self) -> int:
        """Term of the newest entry."""
        return self._last_term

    @property
    def size(self) -> int:
        """The number of bytes used in all segments."""
        return sum(segment.end for segment in self._segments)

    @property
    def is_usable(self) -> bool:
        """Whether the log is open and no I/O failure has left its content uncertain."""
        return self._poison_reason is None

    def extents(self) -> list[Extent]:
        """Describe the segments that hold entries, oldest first, so that another thread can verify them."""
        self._check_usable()
        return [Extent(segment.path, segment.end, self._truncations) for segment in self._segments if segment.offsets]

    def seal(self, path: Path) -> int:
        """Append no more to the segment `path`. Return its last index, or 0 if it is gone. Raises StorageError."""
        self._check_usable()
        if path == self._segments[-1].path and self._segments[-1].offsets:
            self._roll()
        return next((segment.last_index for segment in self._segments if segment.path == path), 0)

    def has_entry(self, index: int, term: int) -> bool:
        """Return whether the Raft log has the entry (`index`, `term`) or starts directly after it.

        Raises CorruptLogError.
        """
        if (index, term) == self.base:
            return True
        if not self.first_index <= index <= self.last_index:
            return False
        (entry,) = self.read(index, index)
        return entry.term == term

    def append(self, entries: Sequence[Entry]) -> None:
        """Durably append all of `entries` or none, with one write and one sync. They must follow the last entry.

        StorageFullError or StorageError means that the log is unchanged. LogPoisonedError means that it must be
        reopened.
        """
        self._check_usable()
        if not entries:
            return
        data = self._encode(entries)
        if self._segments[-1].end + sum(map(len, data)) > self.segment_bytes and self._segments[-1].offsets:
            self._roll()
        segment = self._segments[-1]
        try:
            self._device.write(self._fd, b"".join(data), segment.end)
        except OSError as error:
            self._truncate_file(segment, segment.end)
            raise from_os_error("appending to", segment.path, error) from error
        self._sync(segment)
        for record in data:
            segment.offsets.append(segment.end)
            segment.end += len(record)
        self._last_term = entries[-1].term

    def replace(self, entries: Sequence[Entry]) -> None:
        """Durably write `entries`, first removing any existing entries from their first index onward.

        The removal is synced first, so a crash never leaves a mixture of old and new entries. Raises as `append` and
        `truncate_suffix` do, and the old entries may then be gone.
        """
        if entries and entries[0].index <= self.last_index:
            self.truncate_suffix(entries[0].index)
        self.append(entries)

    def truncate_suffix(self, first: int) -> None:
        """Remove the entry ``first`` and all after it, durably. Raises StorageError."""
        self._check_usable()
        if first > self.last_index:
            return
        if first < self.first_index:
            raise StorageError(f"Raft entry {first} is no longer in the log, which begins at {self.first_index}")
        self._truncations += 1
        try:
            while first < self._segments[-1].first_index:
                self._segments.pop().path.unlink()
                self._open_last()
                sync_directory(self.directory)
        except OSError as error:
            raise self._poison_with(f"truncating the Raft log in {self.directory}", error) from error
        segment = self._segments[-1]
        position = first - segment.first_index
        self._truncate_file(segment, segment.offsets[position])
        self._preallocate(self._fd, segment.end)
        del segment.offsets[position:]
        self._last_term = self._read_last_term()

    def truncate_prefix(self, upto: int) -> None:
        """Delete the segments that hold no entry after ``upto``; the last one stays. Raises StorageError."""
        try:
            while len(self._segments) > 1 and self._segments[0].last_index <= upto:
                self._segments[0].path.unlink(missing_ok=True)
                del self._segments[0]
                sync_directory(self.directory)
        except OSError as error:
            raise from_os_error("compacting the Raft log in", self.directory, error) from error

    def reset(self, base_index: int, base_term: int) -> None:
        """Discard all entries and restart the log after the snapshot at (`base_index`, `base_term`)."""
        self._check_usable()
        self._truncations += 1
        try:
            for segment in reversed(self._segments):
                segment.path.unlink()
                sync_directory(self.directory)
            self._segments.clear()
            self._last_term = base_term
            self._begin_segment(base_index + 1)
        except OSError as error:
            raise self._poison_with(f"resetting the Raft log in {self.directory}", error) from error

    def read(self, first: int, last: int) -> Iterator[Entry]:
        """Yield the entries from `first` to `last` inclusive, all of which must be in the log."""
        if first <= last and not self.first_index <= first <= last <= self.last_index:
            requested = f"Raft entries {first} to {last}"
            raise StorageError(f"{requested} are not all in the log, which has {self.first_index} to {self.last_index}")
        for segment in list(self._segments):
            yield from segment.read(max(first, segment.first_index), min(last, segment.last_index))

    def poison(self, reason: str) -> None:
        """Make all further writes fail until the log is reopened."""
        self._poison_reason = reason

    def close(self) -> None:
        """Close the log. All appended entries are already durable."""
        if self._fd >= 0:
            if self._poison_reason is None:
                self._trim()
            os.close(self._fd)
            self._fd = -1
        self._poison_reason = self._poison_reason or "the log was closed"

    def _encode(self, entries: Sequence[Entry]) -> list[bytes]:
        """Encode Raft entries as the records of one write; raise ValueError if out of order or too large."""
        index, term = self.last_index, self._last_term
        for entry in entries:
            if entry.index != index + 1 or entry.term < term:
                problem = f"entry {entry.index} of term {entry.term} does not follow {index} of term {term}"
                raise ValueError(f"{problem}: Raft log entries must be appended in order and without gaps")
            if len(entry.payload) > MAX_PAYLOAD_BYTES:
                raise ValueError(
                    f"Raft log entry {entry.index} has {len(entry.payload)} bytes; the limit is {MAX_PAYLOAD_BYTES}"
                )
            index, term = entry.index, entry.term
        return [encode_record(entry, starts_batch=not position) for position, entry in enumerate(entries)]

    def _roll(self) -> None:
        """Start a new segment after the last entry."""
        try:
            self._begin_segment(self.last_index + 1)
        except OSError as error:
            raise from_os_error("creating a Raft log segment in", self.directory, error) from error

    def _begin_segment(self, first_index: int) -> None:
        """Durably create the log file for the entries from `first_index`, and append to it from now on."""
        path = self.directory / _NAME.format(first_index)
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            self._device.write(fd, encode_header(first_index, self._last_term), 0)
            self._preallocate(fd, HEADER_SIZE)
            self._device.sync(fd)
            sync_directory(self.directory)
        except OSError:
            os.close(fd)
            path.unlink(missing_ok=True)
            raise
        if self._fd >= 0:
            self._trim()
            os.close(self._fd)
        self._fd = fd
        scan = SegmentScan(first_index, self._last_term, array("Q"), HEADER_SIZE, self._last_term)
        self._segments.append(_Segment(path, scan))

    def _preallocate(self, fd: int, used: int) -> None:
        """Preallocate a full segment for a file of `used` bytes if the disk has ample space. Ignores errors."""
        try:
            fs_stats = os.fstatvfs(fd)
            if (
                fs_stats.f_bavail * fs_stats.f_frsize >= _MIN_FREE_SEGMENTS * self.segment_bytes
                and used < self.segment_bytes
            ):
                self._device.allocate(fd, self.segment_bytes)
        except OSError:
            # Undo a partial allocation. Trailing zeros are harmless but useless here.
            with contextlib.suppress(OSError):
                os.ftruncate(fd, used)

    def _trim(self) -> None:
        """Release the last segment's unused preallocation. It is harmless if a crash leaves it in place."""
        if self._segments:
            with contextlib.suppress(OSError):
                os.ftruncate(self._fd, self._segments[-1].end)

    def _open_last(self) -> None:
        """Open the newest segment file for writing, closing the one that was open."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = os.open(self._segments[-1].path, os.O_RDWR | os.O_CLOEXEC)

    def _truncate_file(self, segment: _Segment, size: int) -> None:
        """Durably cut the open segment to `size` bytes; on failure, refuse all further writes and raise."""
        try:
            self._device.truncate(self._fd, size)
        except OSError as error:
            raise self._poison_with(f"truncating {segment.path} to {size} bytes", error) from error
        segment.end = size

    def _sync(self, segment: _Segment) -> None:
        """Flush the open segment to disk; on failure, refuse all further writes and raise LogPoisonedError."""
        try:
            self._device.sync(self._fd)
        except OSError as error:
            raise self._poison_with(f"syncing {segment.path}", error) from error

    def _poison_with(self, action: str, error: OSError) -> LogPoisonedError:
        """Refuse all further writes because `action` failed with `error`, and return the exception to raise."""
        self._poison_reason = f"{action} failed: {error.strerror or error}"
        return LogPoisonedError(
            f"{self._poison_reason}; the file's contents are uncertain, so the Raft log must be reopened"
        )

    def _check_usable(self) -> None:
        """Raise LogPoisonedError if the log is closed or an I/O failure has left its content uncertain."""
        if self._poison_reason is not None:
            raise LogPoisonedError(
                f"the Raft log in {self.directory} cannot be written: {self._poison_reason}; it must be reopened"
            )

    def _read_last_term(self) -> int:
        """Read the newest entry's term from disk, or use the preceding term if the last segment is empty."""
        segment = self._segments[-1]
        if not segment.offsets:
            return segment.previous_term
        (entry,) = segment.read(segment.last_index, segment.last_index)
        return entry.term

    def _recover(self, check_end: Callable[[int, TornTail | None], None]) -> None:
        """Verify and index the existing segment files, discard an interrupted write, and open the last file."""
        paths = sorted(self.directory.glob("log-*.seg"))
        for path in paths:
            data = _read_from_disk(path)
            scan = scan_segment(path, data, is_last=path == paths[-1])
            if scan is None:
                self.torn = TornTail(str(path), 0, len(data), "the creation of this Raft log segment was interrupted")
                path.unlink()
                sync_directory(self.directory)
                break
            self._check_contiguous(path, scan)
            self._segments.append(_Segment(path, scan))
            self._last_term = scan.last_term
            self.torn = scan.torn
        check_end(self.last_index if self._segments else 0, self.torn)
        if self._segments:
            self._open_last()
            if self.torn is not None and self._segments[-1].path == Path(self.torn.path):
                self._device.truncate(self._fd, self._segments[-1].end)
            self._preallocate(self._fd, self._segments[-1].end)

    def _check_contiguous(self, path: Path, scan: SegmentScan) -> None:
        """Raise CorruptLogError unless a segment directly follows those loaded and has the matching name."""
        expected = self._segments[-1].last_index + 1 if self._segments else scan.first_index
        if scan.first_index != expected or path.name != _NAME.format(expected):
            problem = f"expected the segment that begins with entry {expected}, found {scan.first_index}"
            advice = "A Raft log segment is missing or was renamed: put it back, or restore a backup."
            raise CorruptLogError(path, 0, problem, advice)


def _read_from_disk(path: Path) -> bytes:
    """Read a whole file from the disk, bypassing cached pages."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        drop_page_cache(file.fileno())
        return file.read()
