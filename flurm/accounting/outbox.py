"""Reports on their way to a database, in order: in memory while the log can bring them again, else in files."""

from __future__ import annotations

import threading
import zlib
from collections.abc import Sequence
from pathlib import Path

import msgspec
import structlog

from flurm.accounting import reports
from flurm.accounting.reports import Report
from flurm.storage.files import make_directory, remove_leftovers, write_atomically

__all__ = ["LOT", "Outbox", "Stretch"]

LOT = 2000
"""About so many reports go into a file, or a transaction."""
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
        self._last = max(numbers, default=0)
        self._guard, self._files = threading.RLock(), threading.Lock()

    @property
    def waiting(self) -> int:
        """Stretches that are not taken."""
        return len(self._closed) + bool(self._open.size)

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
            if self._open.upto > self._open.after:
                self._enter(self._open, self._open.size)
                self._open = Stretch(self._open.cluster, self._open.upto, self._open.upto)
            return self._last

    def _enter(self, stretch: Stretch | None, size: int) -> None:
        with self._guard:
            self._last += 1
            self._sizes[self._last] = size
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

    def oldest(self) -> dict[int, Stretch]:
        """A lot of closed stretches, by number. Raises OSError."""
        found, size = {}, 0
        for number, held in self._closed.copy().items():
            found[number] = stretch = held or self._read(number)
            self._sizes[number] = stretch.size
            if (size := size + stretch.size + 1) >= LOT:
                break
        return found

    def between(self, after: int, upto: int) -> list[tuple[int, bytes]]:
        """The first lot of what waits behind one entry up to another: by index, and encoded. Raises OSError."""
        self.close()
        for number, held in self._closed.copy().items():
            entries = (held or self._read(number)).entries
            if found := [(index, reports.encode(told)) for index, _, told in entries if after < index <= upto]:
                return found
        return []

    def taken(self, number: int) -> None:
        """Forget a stretch. Raises OSError."""
        with self._files:
            if self._closed[number] is None:
                (self._directory / str(number)).unlink(missing_ok=True)
            del self._closed[number]
            self._sizes.pop(number, None)

    def _write(self, number: int, stretch: Stretch) -> None:
        entries = [(index, time_s, reports.encode(told)) for index, time_s, told in stretch.entries]
        content = msgspec.msgpack.encode((stretch.cluster, stretch.after, stretch.upto, entries))
        write_atomically(make_directory(self._directory) / str(number), [zlib.compress(content, 1)])

    def _read(self, number: int) -> Stretch:
        file = self._directory / str(number)
        try:
            cluster, after, upto, written = _files.decode(zlib.decompress(file.read_bytes()))
            entries = [(index, time_s, reports.decode(data)) for index, time_s, data in written]
            return Stretch(cluster, after, upto, [*entries], sum(len(told) for *_, told in entries))
        except (zlib.error, msgspec.DecodeError, KeyError) as error:
            aside = file.replace(file.with_name(f"{number}-{file.stat().st_mtime_ns}.damaged"))
            log.error("reports cannot be read, and are put aside", file=str(aside), reason=str(error))
        except FileNotFoundError:
            log.error("reports are gone", file=str(file))
        return Stretch(self._open.cluster)
