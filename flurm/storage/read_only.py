"""Read-only access to a state directory, for tools such as `flurm storage`.

Nothing is locked, truncated, renamed or removed. Use `layout` to open a directory for writing.
"""

import itertools
from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.raft.records import Entry
from flurm.storage.errors import CorruptLogError, CorruptSnapshotError, NewerFormatError, from_os_error
from flurm.storage.records import (
    HEADER_SIZE,
    RECORD_OVERHEAD,
    InvalidRecordError,
    UnknownFormatError,
    decode_record,
    peek_length,
)
from flurm.storage.recovery import DAMAGE_ADVICE, SegmentScan, scan_segment
from flurm.storage.snapshots import Snapshot, SnapshotStore


class Segment(NamedTuple):
    """One file of the Raft log, with its bytes and record offsets."""

    path: Path
    data: bytes
    scan: SegmentScan

    def entries(self) -> Iterator[Entry]:
        """Yield the Raft log entries in this segment file in order."""
        for offset in self.scan.offsets:
            yield decode_record(self.data, offset).entry


def segment_paths(directory: Path) -> list[Path]:
    """Return the log segment files of a state directory, oldest first."""
    return sorted((directory / "raft").glob("log-*.seg"))


def snapshot_paths(directory: Path) -> list[Path]:
    """Return the snapshot files of a state directory, oldest first."""
    return sorted((directory / "snapshots").glob("snapshot-*.snap"))


def read_segment(path: Path, is_last: bool) -> Segment | None:
    """Read a Raft log segment, or return None if it is the last one and its creation was interrupted.

    Raises CorruptLogError or StorageError.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise from_os_error("reading", path, error) from error
    scan = scan_segment(path, data, is_last)
    return Segment(path, data, scan) if scan is not None else None


def iter_segments(directory: Path) -> Iterator[Segment]:
    """Yield a state directory's Raft log segments, oldest first.

    Raises CorruptLogError at the first corrupt or missing one.
    """
    paths = segment_paths(directory)
    expected = None
    for path in paths:
        segment = read_segment(path, is_last=path == paths[-1])
        if segment is None:
            return
        if expected not in (None, segment.scan.first_index):
            problem = f"expected the segment that begins with entry {expected}, found {segment.scan.first_index}"
            raise CorruptLogError(path, 0, problem, DAMAGE_ADVICE)
        expected = segment.scan.last_index + 1
        yield segment


def read_entries(directory: Path, first: int, last: int) -> Iterator[Entry]:
    """Yield the available Raft log entries from index `first` to `last`, reading only the segments that hold them.

    Raises CorruptLogError or StorageError.
    """
    paths = segment_paths(directory)
    starts = [int(path.stem.removeprefix("log-")) for path in paths]
    for path in paths[max(bisect_right(starts, first) - 1, 0) : bisect_right(starts, last)]:
        if (segment := read_segment(path, is_last=path == paths[-1])) is not None:
            start = segment.scan.first_index
            for offset in segment.scan.offsets[max(first - start, 0) : last + 1 - start]:
                yield decode_record(segment.data, offset).entry


def intact_entries(directory: Path, after: int) -> Iterator[Entry]:
    """Yield the Raft log entries after index `after`, up to the first that is missing or damaged. Raises OSError."""
    for path in segment_paths(directory):
        data, offset = path.read_bytes(), HEADER_SIZE
        for index in itertools.count(int(path.stem.removeprefix("log-"))):
            if index > after + 1 or offset >= len(data):
                break
            if index <= after:  # Damage to an entry that is not needed does no harm.
                offset += RECORD_OVERHEAD + peek_length(data, offset)
                continue
            try:
                entry, _, offset = decode_record(data, offset)
            except UnknownFormatError as error:
                raise NewerFormatError(path, str(error)) from None
            except InvalidRecordError:
                break
            if entry.index != index:
                break
            after = index
            yield entry


def newest_snapshot(directory: Path) -> Snapshot | None:
    """Read the newest intact snapshot, or return None if there is none. Raises StorageError."""
    for path in reversed(snapshot_paths(directory)):
        try:
            return SnapshotStore.read(path)
        except CorruptSnapshotError:
            continue
    return None
