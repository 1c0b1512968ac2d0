"""Scans a log segment on recovery, and distinguishes a torn tail from corruption.

A crash can lose or tear only unsynced data, which is the last batch of the last segment. Invalid bytes are therefore a
torn tail if no readable record follows, or if the next record is in the same batch and a sector in between was never
written. A torn tail is truncated and reported. Anything else was once durable and raises `CorruptLogError`.

A damaged last record also has no readable record after it. It differs from an interrupted write in that no part of it
is missing, and `TornTail.looks_unwritten` says so. The owner of the log decides what that costs (`lost_tail`).

Trailing zeros are unused preallocated space. Zeroed records in an earlier segment show up as a gap before the next one.
At the end of the last segment they are indistinguishable from a batch that never reached the disk.
"""

import contextlib
from array import array
from pathlib import Path

import msgspec

from flurm.portable.files import drop_page_cache
from flurm.raft.records import Entry
from flurm.storage.errors import CorruptLogError, NewerFormatError
from flurm.storage.records import (
    HEADER_SIZE,
    RECORD_OVERHEAD,
    RECORD_PREFIX_SIZE,
    InvalidRecordError,
    LogRecord,
    UnknownFormatError,
    decode_header,
    decode_record,
    peek_index,
    peek_length,
    with_length,
)
from flurm.util.throttle import yield_cpu

_SECTOR_BYTES = 512
_ZERO_BLOCK = bytes(16_384)
DAMAGE_ADVICE = (
    "One of several controllers repairs this by itself when it starts, if `controllers` lists the others. "
    "On a single controller, nothing was changed. Restore a backup or checkpoint with `flurm backup restore --force`, "
    "or run `flurm storage accept-loss` to continue with the entries before the damage."
)


class TornTail(msgspec.Struct, frozen=True):
    """Unreadable bytes at the end of the log, usually an unacknowledged write that a crash interrupted."""

    path: str
    offset: int
    length: int
    problem: str
    looks_unwritten: bool = True
    """Whether part of the first record is missing, as after an interrupted write. Otherwise it was damaged later."""
    is_one_record: bool = False
    """Whether the bytes belong to a single record."""


class SegmentScan(msgspec.Struct):
    """The record offsets, end offset, last term and any incomplete final write of a Raft log file."""

    first_index: int
    previous_term: int
    offsets: array[int]
    end: int
    last_term: int
    torn: TornTail | None = None

    @property
    def last_index(self) -> int:
        """The index of the last record, or `first_index - 1` if the segment is empty."""
        return self.first_index + len(self.offsets) - 1


def scan_segment(path: Path, data: bytes, is_last: bool) -> SegmentScan | None:
    """Verify the bytes of a Raft log segment and locate its records.

    Return None if it is the last segment and its creation was interrupted. Raises CorruptLogError or NewerFormatError.
    """
    used = _used_length(data)
    try:
        first_index, previous_term = decode_header(data)
    except UnknownFormatError as error:
        raise NewerFormatError(path, str(error)) from None
    except InvalidRecordError as error:
        if is_last and used <= HEADER_SIZE:
            return None
        raise CorruptLogError(path, 0, str(error), DAMAGE_ADVICE) from None
    scan = SegmentScan(first_index, previous_term, array("Q"), HEADER_SIZE, previous_term)
    while scan.end < used:
        try:
            record = decode_record(data, scan.end)
        except UnknownFormatError as error:
            raise NewerFormatError(path, str(error)) from None
        except InvalidRecordError as error:
            _check_is_torn_tail(path, data, used, scan, str(error), is_last)
            scan.torn = TornTail(
                str(path), scan.end, used - scan.end, str(error), *_classify_tail(data, scan.end, used)
            )
            return scan
        _check_order(path, scan, record.entry)
        scan.offsets.append(scan.end)
        scan.end, scan.last_term = record.end, record.entry.term
    return scan


def _used_length(data: bytes) -> int:
    """Return the length of `data` without trailing zeros.

    One `rstrip` of a preallocated segment would hold the GIL for longer than a heartbeat interval.
    """
    end = len(data)
    while data.endswith(_ZERO_BLOCK, 0, end):
        end -= len(_ZERO_BLOCK)
    start = max(end - len(_ZERO_BLOCK), 0)
    return start + len(data[start:end].rstrip(b"\0"))


def find_segment_damage(path: Path, end: int) -> CorruptLogError | None:
    """Verify the first `end` bytes of a segment in use, which were synced and so cannot be torn. Raises OSError."""
    offset = 0
    try:
        with path.open("rb") as file:
            drop_page_cache(file.fileno())
            data = file.read(end)
        decode_header(data)
        offset = HEADER_SIZE
        while offset < end:
            offset = decode_record(data, offset).end
            yield_cpu()
    except FileNotFoundError:
        return CorruptLogError(path, 0, "the file is missing", DAMAGE_ADVICE)
    except InvalidRecordError as error:
        return CorruptLogError(path, offset, str(error), DAMAGE_ADVICE)
    return None


def _check_order(path: Path, scan: SegmentScan, entry: Entry) -> None:
    """Raise CorruptLogError unless a Raft entry has the next index after `scan` and no lower term."""
    if entry.index != scan.last_index + 1:
        problem = f"expected entry {scan.last_index + 1}, found {entry.index}"
        raise CorruptLogError(path, scan.end, problem, DAMAGE_ADVICE)
    if entry.term < scan.last_term:
        problem = f"expected a term of at least {scan.last_term}, found {entry.term}"
        raise CorruptLogError(path, scan.end, problem, DAMAGE_ADVICE)


def _check_is_torn_tail(path: Path, data: bytes, used: int, scan: SegmentScan, problem: str, is_last: bool) -> None:
    """Raise CorruptLogError unless an interrupted write explains the invalid bytes after `scan.end`.

    `data` is a Raft log segment, `used` its length without trailing zeros, and `problem` the decoding error. Only the
    last segment can have an interrupted write.
    """
    if not is_last:
        raise CorruptLogError(path, scan.end, problem, DAMAGE_ADVICE)
    following = _find_next_record(data, used, scan)
    if following is None:
        return
    start, record = following
    if record.starts_batch or not _has_unwritten_sector(data, scan.end, start):
        message = (
            f"{problem}, but the later entry {record.entry.index} is readable, so this is not an interrupted write"
        )
        raise CorruptLogError(path, scan.end, message, DAMAGE_ADVICE)


def _classify_tail(data: bytes, start: int, used: int) -> tuple[bool, bool]:
    """Return whether the invalid record at `start` looks unwritten in part, and whether it ends the segment's data."""
    length = peek_length(data, start)
    next_sector = (start // _SECTOR_BYTES + 1) * _SECTOR_BYTES
    if not any(data[start:next_sector]):
        return True, False
    # A wrong length makes a complete record seem cut off.
    for other in (length ^ 1 << bit for bit in range(32)):
        end = start + RECORD_OVERHEAD + other
        with contextlib.suppress(InvalidRecordError):
            if end <= len(data) and decode_record(with_length(data[start:end], other), 0):
                return False, end >= used
    end = start + RECORD_OVERHEAD + length
    is_cut_off = end > len(data) or end - used >= RECORD_PREFIX_SIZE
    sectors = (data[at : min(at + _SECTOR_BYTES, end)] for at in range(next_sector, end, _SECTOR_BYTES))
    return is_cut_off or not all(map(any, sectors)), end >= used


def _find_next_record(data: bytes, used: int, scan: SegmentScan) -> tuple[int, LogRecord] | None:
    """Search a Raft log segment for a valid record after the invalid one at `scan.end`.

    Every offset below `used`, the length without trailing zeros, is tried. Return (offset, record) or None.
    """
    lowest = scan.last_index + 2
    highest = lowest + (used - scan.end) // RECORD_OVERHEAD
    for start in range(scan.end + 1, min(used, len(data) - RECORD_OVERHEAD + 1)):
        if lowest <= peek_index(data, start) <= highest:
            try:
                return start, decode_record(data, start)
            except InvalidRecordError:
                continue
    return None


def _has_unwritten_sector(data: bytes, start: int, end: int) -> bool:
    """Return whether one sector's part of `data[start:end]` is a run of zeros too long for valid data.

    `start` is a record boundary, where a zero length and checksum are sufficient evidence.
    """
    min_zeros, later_min_zeros = RECORD_PREFIX_SIZE, min(end - start, 2 * RECORD_OVERHEAD)
    while start < end:
        stop = min(end, (start // _SECTOR_BYTES + 1) * _SECTOR_BYTES)
        if stop - start >= min_zeros and not any(data[start:stop]):
            return True
        start, min_zeros = stop, later_min_zeros
    return False
