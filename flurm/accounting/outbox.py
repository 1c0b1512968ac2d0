"""Reports on their way to a database, in order: in memory while the log can bring them again, else in files."""

from __future__ import annotations

import threading
import time
import zlib
from collections.abc import Sequence
from pathlib import Path

import msgspec
import structlog

from flurm.accounting import reports
from flurm.accounting.reports import Report
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, remove_leftovers, write_atomically

__all__ = ["DECODE_ERRORS", "LOT", "Outbox", "Stretch"]

LOT = 2000
"""About so many reports go into a file, or a transaction."""
DECODE_ERRORS = (zlib.error, msgspec.DecodeError, KeyError)
_files = msgspec.msgpack.Decoder(tuple[str, int, int, list[tuple[int, int, bytes]]])

log = structlog.get_logger(__name__)


class Stretch(msgspec.Struct):
    """All that a cluster's log has to report behind one entry, up to another: by index and time of the entry. What
    does not come from a log has the index 0."""

    cluster: str
    after: int = 0
    upto: int = 0
    entries: list[tuple[int, int, Sequence[Report]]] = []
    size: int = 0

    def encode(self, max_bytes: int | None = None) -> bytes:
        """Serialize this batch, or its first entries up to about `max_bytes`, but at least one."""
        entries: list[tuple[int, int, bytes]] = []
        upto, total = self.upto, 0
        for index, time_s, records in self.entries:
            data = reports.encode(records)
            total += len(data)
            if entries and max_bytes is not None and total > max_bytes:
                upto = index - 1
                break
            entries.append((index, time_s, data))
        return msgspec.msgpack.encode((self.cluster, self.after, upto, entries))

    @classmethod
    def decode(cls, content: bytes) -> Stretch:
        """Deserialize a batch. Raises one of DECODE_ERRORS."""
        cluster, after, upto, written = _files.decode(content)
        entries = [(index, time_s, reports.decode(data)) for index, time_s, data in written]
        return cls(cluster, after, upto, [*entries], sum(len(records) for *_, records in entries))


class Outbox:
    """For many threads; who adds to it never waits for the disk. Stretches are numbered, and taken by one at a time."""

    def __init__(self, directory: Path, cluster: str = "") -> None:
        remove_leftovers(directory)
        self._directory, self._open = directory, Stretch(cluster)
        numbers = sorted(int(each.name) for each in directory.glob("*") if each.name.isdecimal())
        self._closed: dict[int, Stretch | None] = dict.fromkeys(numbers)
        """None: it is in its file."""
        self._sizes: dict[int, int] = {}
        """Of those that this process has made or read."""
        self._ranges: dict[int, tuple[int, int]] = {}
        """The log indexes `(after, upto)` of the same batches."""
        self._needs_gap_check = False
        self.name = directory.name
        self._delivered_file = directory.with_suffix(".delivered")
        self.delivered_index = self._saved_index = self._read_delivered_index()
        """The last log index of the batch that was delivered most recently."""
        self._last = max(numbers, default=0)
        self._guard, self._files = threading.RLock(), threading.Lock()

    @property
    def waiting(self) -> int:
        """Stretches that are not taken."""
        return len(self._closed) + bool(self._open.size or self._needs_gap_check)

    @property
    def backlog(self) -> int:
        """Reports that are not taken. A file of an earlier process counts as one until it is read."""
        with self._guard:
            return sum(self._sizes.get(number, 1) for number in self._closed.copy()) + self._open.size

    def go_on_behind(self, index: int) -> None:
        """The log goes on behind a snapshot; what lies between is missing here."""
        with self._guard:
            if index > self._open.upto:
                self.close()
                self._open.after = self._open.upto = index
                self.request_gap_check()

    def request_gap_check(self) -> None:
        """Queue the open batch even if it stays empty, so that its consumer notices a gap on an idle cluster too."""
        with self._guard:
            self._needs_gap_check = True

    def discard(self, index: int) -> None:
        """Drop all records, set their files aside, and continue after `index`, which may be lower. Raises OSError."""
        with self._files, self._guard:
            self._closed, self._sizes, self._ranges = {}, {}, {}
            self._open = Stretch(self._open.cluster, index, index)
            self.request_gap_check()
            if any(self._directory.glob("*")):
                self._directory.rename(self._directory.with_suffix(f".replaced-{time.time_ns()}"))

    def add(self, index: int, time_s: int, told: Sequence[Report]) -> None:
        """What an entry of the log reports, unless it has been here before."""
        with self._guard:
            if index > self._open.upto:
                self._open.upto = index
                if told:
                    self._open.entries.append((index, time_s, told))
                    self._open.size += len(told)
                if self._open.size >= LOT:
                    self.close()

    def keep(self, cluster: str, time_s: int, told: Sequence[Report]) -> None:
        """Durably, what no log has. Raises StorageError."""
        with self._files:
            self._write(self._last + 1, Stretch(cluster, entries=[(0, time_s, told)]))
            self._enter(None, len(told))

    def close(self) -> int:
        """End the stretch that is being added to; returns the number of the last one."""
        with self._guard:
            if self._open.upto > self._open.after or self._needs_gap_check:
                self._needs_gap_check = False
                self._enter(self._open, self._open.size)
                self._open = Stretch(self._open.cluster, self._open.upto, self._open.upto)
            return self._last

    def _enter(self, stretch: Stretch | None, size: int) -> None:
        with self._guard:
            self._last += 1
            self._sizes[self._last] = size
            if stretch is not None:
                self._ranges[self._last] = stretch.after, stretch.upto
            self._closed[self._last] = stretch

    def save(self, index: int = 0) -> None:
        """Have all in files, before the log is cut at an entry. Raises StorageError."""
        self.add(index, 0, ())
        self.close()
        with self._files:
            for number, stretch in self._closed.copy().items():
                if stretch is not None:
                    self._write(number, stretch)
                    self._closed[number] = None
            self._save_delivered_index()

    def oldest(self) -> dict[int, Stretch]:
        """A lot of closed stretches, by number. Raises OSError."""
        found, size = {}, 0
        for number, held in self._closed.copy().items():
            found[number] = stretch = held or self._read(number)
            self._sizes[number] = stretch.size
            if (size := size + stretch.size + 1) >= LOT:
                break
        return found

    def first_within(self, after: int, upto: int) -> Stretch | None:
        """Return the earliest queued batch that overlaps the entries `(after, upto]`, cut to them. Raises OSError."""
        self.close()
        with self._files:
            queued, overlaps = self._closed.copy(), []
            for number in queued:
                if number not in self._ranges:
                    self._read(number)
                start, end = self._ranges[number]
                if max(start, after) < min(end, upto):
                    overlaps.append((max(start, after), min(end, upto), number))
            for start, end, number in sorted(overlaps):
                batch = queued[number] or self._read(number)
                if batch.upto:  # otherwise its file was damaged
                    entries = [entry for entry in batch.entries if start < entry[0] <= end]
                    return Stretch(batch.cluster, start, end, entries, sum(len(entry[2]) for entry in entries))
        return None

    def taken(self, number: int) -> None:
        """Forget a stretch. Raises OSError."""
        with self._files:
            if number not in self._closed:  # it was discarded during its delivery
                return
            self.delivered_index = self._ranges.pop(number, (0, 0))[1] or self.delivered_index
            if self._closed[number] is None:
                self._save_delivered_index()
                (self._directory / str(number)).unlink(missing_ok=True)
            del self._closed[number]
            self._sizes.pop(number, None)

    def reset_delivered_index(self) -> None:
        """Forget the index, because it refers to a log that has been replaced. Raises OSError."""
        with self._files:
            self.delivered_index = self._saved_index = 0
            self._delivered_file.unlink(missing_ok=True)

    def _read_delivered_index(self) -> int:
        try:
            return int(zlib.decompress(self._delivered_file.read_bytes()))
        except (OSError, zlib.error, ValueError):
            return 0  # an index that is too low only means that more members must be asked about a gap

    def _save_delivered_index(self) -> None:
        if self.delivered_index == self._saved_index:
            return
        try:
            make_directory(self._delivered_file.parent)
            write_atomically(self._delivered_file, [zlib.compress(b"%d" % self.delivered_index)])  # for the checksum
            self._saved_index = self.delivered_index
        except StorageError as error:  # a full disk must not keep the queue from draining
            log.warning("cannot save the position of the accounting queue", reason=str(error))

    def _write(self, number: int, stretch: Stretch) -> None:
        write_atomically(make_directory(self._directory) / str(number), [zlib.compress(stretch.encode(), 1)])

    def _read(self, number: int) -> Stretch:
        file, stretch = self._directory / str(number), Stretch(self._open.cluster)
        try:
            stretch = Stretch.decode(zlib.decompress(file.read_bytes()))
        except DECODE_ERRORS as error:
            self.request_gap_check()
            aside = file.replace(file.with_name(f"{number}-{file.stat().st_mtime_ns}.damaged"))
            log.error(
                "queued accounting records are unreadable; moving the file aside", file=str(aside), reason=str(error)
            )
        except FileNotFoundError:
            log.error("file of queued accounting records is missing", file=str(file))
        self._ranges[number] = stretch.after, stretch.upto
        return stretch
