"""An ordered queue of accounting events for a database or accounting daemon.

Events stay in memory while replaying the Raft log can regenerate them. Otherwise they are saved to files.
"""

import threading
import time
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
import structlog

from flurm.accounting import event_types
from flurm.accounting.event_types import AccountingEvent
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, remove_leftovers, write_atomically

BATCH_SIZE = 2000
"""The approximate number of events per file or database transaction."""
DECODE_ERRORS = (zlib.error, msgspec.DecodeError, KeyError)
_batch_decoder = msgspec.msgpack.Decoder(tuple[str, int, int, list[tuple[int, int, bytes]]])

log = structlog.get_logger(__name__)


class EventBatch(msgspec.Struct):
    """The accounting events of a cluster's Raft log entries `(after, upto]`.

    `entries` holds `(log index, time, events)`. Events that do not come from a log have index 0.
    """

    cluster: str
    after: int = 0
    upto: int = 0
    entries: list[tuple[int, int, Sequence[AccountingEvent]]] = []
    size: int = 0

    def encode(self, max_bytes: int | None = None) -> bytes:
        """Serialize the accounting events, or only the first Raft entries' up to about `max_bytes`.

        At least one entry is always included.
        """
        entries: list[tuple[int, int, bytes]] = []
        upto, total = self.upto, 0
        for index, time_s, events in self.entries:
            data = event_types.encode_events(events)
            total += len(data)
            if entries and max_bytes is not None and total > max_bytes:
                upto = index - 1
                break
            entries.append((index, time_s, data))
        return msgspec.msgpack.encode((self.cluster, self.after, upto, entries))

    @classmethod
    def decode(cls, content: bytes) -> EventBatch:
        """Deserialize a batch of accounting events. Raises one of DECODE_ERRORS if it is corrupt."""
        cluster, after, upto, encoded = _batch_decoder.decode(content)
        entries = [(index, time_s, event_types.decode_events(data)) for index, time_s, data in encoded]
        return cls(cluster, after, upto, [*entries], sum(len(events) for *_, events in entries))


class Outbox:
    """A queue of numbered batches of accounting events for a database or accounting daemon.

    Thread-safe, with one consumer at a time. `add` never waits for the disk.
    """

    def __init__(self, directory: Path, cluster: str = "") -> None:
        """Open the accounting event queue in `directory`, resuming the batches saved by an earlier run.

        `cluster` names the cluster whose Raft log produces the events.
        """
        remove_leftovers(directory)
        self._directory, self._open = directory, EventBatch(cluster)
        numbers = sorted(int(file.name) for file in directory.glob("*") if file.name.isdecimal())
        self._closed: dict[int, EventBatch | None] = dict.fromkeys(numbers)
        """Sealed batches by sequence number. None means that the batch is in its file."""
        self._sizes: dict[int, int] = {}
        """The event counts of the batches that this process has created or read."""
        self._ranges: dict[int, tuple[int, int]] = {}
        """The log indexes `(after, upto)` of the same batches."""
        self._needs_gap_check = False
        self.name = directory.name
        self.catch_up: Callable[[], None] = lambda: None
        """Callback that returns once the events of all applied entries have been added. No lock is held."""
        self._delivered_file = directory.with_suffix(".delivered")
        self.delivered_index = self._saved_index = self._read_delivered_index()
        """The last log index of the batch that was delivered most recently."""
        self._last_number = max(numbers, default=0)
        self._lock, self._file_lock = threading.RLock(), threading.Lock()

    @property
    def pending_batches(self) -> int:
        """The number of undelivered batches of accounting events, including the one being filled."""
        return len(self._closed) + bool(self._open.size or self._needs_gap_check)

    @property
    def backlog(self) -> int:
        """The number of undelivered accounting events.

        A file from an earlier process counts as one until it is read.
        """
        with self._lock:
            return sum(self._sizes.get(number, 1) for number in self._closed.copy()) + self._open.size

    def skip_to(self, index: int) -> None:
        """Continue the accounting event queue after a Raft snapshot at `index`.

        The skipped log entries leave a gap in the events.
        """
        with self._lock:
            if index > self._open.upto:
                self._seal()
                self._open.after = self._open.upto = index
                self.request_gap_check()

    def request_gap_check(self) -> None:
        """Deliver the batch of accounting events that is being filled even if it stays empty.

        Its consumer then notices missing Raft log entries on an idle cluster too.
        """
        with self._lock:
            self._needs_gap_check = True

    def discard(self, index: int) -> None:
        """Drop all queued accounting events, set their files aside, and continue after Raft `index`.

        `index` may be lower than the current position. Raises OSError.
        """
        with self._file_lock, self._lock:
            self._closed, self._sizes, self._ranges = {}, {}, {}
            self._open = EventBatch(self._open.cluster, index, index)
            self.request_gap_check()
            if any(self._directory.glob("*")):
                self._directory.rename(self._directory.with_suffix(f".replaced-{time.time_ns()}"))

    def add(self, index: int, time_s: int, events: Sequence[AccountingEvent]) -> None:
        """Queue the accounting events of Raft log entry `index`, unless it has already been added."""
        with self._lock:
            if index > self._open.upto:
                self._open.upto = index
                if events:
                    self._open.entries.append((index, time_s, events))
                    self._open.size += len(events)
                if self._open.size >= BATCH_SIZE:
                    self._seal()

    def advance_to(self, index: int) -> None:
        """Make the queue cover all entries up to an applied `index`. The last ones may not have been commands."""
        self.catch_up()  # Events that arrived later would be taken for repeats.
        self.add(index, 0, ())

    def add_durably(self, cluster: str, time_s: int, events: Sequence[AccountingEvent]) -> None:
        """Queue accounting events that are in no Raft log, saving them first. Raises StorageError."""
        with self._file_lock:
            self._write_batch_file(self._last_number + 1, EventBatch(cluster, entries=[(0, time_s, events)]))
            self._enqueue(None, len(events))

    def seal_batch(self) -> int:
        """Make the accounting events of all applied entries deliverable, and return the last batch's number."""
        self.catch_up()
        return self._seal()

    def _seal(self) -> int:
        """Close the batch of accounting events that is being filled, and return the last closed batch's number."""
        with self._lock:
            if self._open.upto > self._open.after or self._needs_gap_check:
                self._needs_gap_check = False
                self._enqueue(self._open, self._open.size)
                self._open = EventBatch(self._open.cluster, self._open.upto, self._open.upto)
            return self._last_number

    def _enqueue(self, batch: EventBatch | None, size: int) -> None:
        """Queue a closed batch of `size` accounting events under the next sequence number.

        None stands for a batch that is already on disk.
        """
        with self._lock:
            self._last_number += 1
            self._sizes[self._last_number] = size
            if batch is not None:
                self._ranges[self._last_number] = batch.after, batch.upto
            self._closed[self._last_number] = batch

    def save(self, index: int = 0) -> None:
        """Write all queued accounting events to files before the Raft log is compacted at `index`.

        Raises StorageError.
        """
        self.advance_to(index)
        self._seal()
        with self._file_lock:
            for number, batch in self._closed.copy().items():
                if batch is not None:
                    self._write_batch_file(number, batch)
                    self._closed[number] = None
            self._save_delivered_index()

    def oldest_batches(self) -> dict[int, EventBatch]:
        """Return the oldest deliverable batches of accounting events, by sequence number.

        Together they hold up to about `BATCH_SIZE` events. Raises OSError.
        """
        batches, size = {}, 0
        for number, in_memory in self._closed.copy().items():
            batches[number] = batch = in_memory or self._read_batch_file(number)
            self._sizes[number] = batch.size
            if (size := size + batch.size + 1) >= BATCH_SIZE:
                break
        return batches

    def first_within(self, after: int, upto: int) -> EventBatch | None:
        """Return the earliest queued batch of accounting events in Raft log entries `(after, upto]`.

        The batch is cut to that range. Returns None if no batch overlaps it. Raises OSError.
        """
        self.seal_batch()
        with self._file_lock:
            queued, overlaps = self._closed.copy(), []
            for number in queued:
                if number not in self._ranges:
                    self._read_batch_file(number)
                start, end = self._ranges[number]
                if max(start, after) < min(end, upto):
                    overlaps.append((max(start, after), min(end, upto), number))
            for start, end, number in sorted(overlaps):
                batch = queued[number] or self._read_batch_file(number)
                if batch.upto:  # otherwise its file was damaged
                    entries = [entry for entry in batch.entries if start < entry[0] <= end]
                    return EventBatch(batch.cluster, start, end, entries, sum(len(entry[2]) for entry in entries))
        return None

    def mark_delivered(self, number: int) -> None:
        """Remove a delivered batch of accounting events and record its last Raft index. Raises OSError."""
        with self._file_lock:
            if number not in self._closed:  # it was discarded during its delivery
                return
            self.delivered_index = self._ranges.pop(number, (0, 0))[1] or self.delivered_index
            if self._closed[number] is None:
                self._save_delivered_index()
                (self._directory / str(number)).unlink(missing_ok=True)
            del self._closed[number]
            self._sizes.pop(number, None)

    def reset_delivered_index(self) -> None:
        """Forget up to which Raft index accounting events were delivered, as the log was replaced.

        Raises OSError.
        """
        with self._file_lock:
            self.delivered_index = self._saved_index = 0
            self._delivered_file.unlink(missing_ok=True)

    def _read_delivered_index(self) -> int:
        """Load the Raft index up to which accounting events were delivered, or 0 if it is unreadable."""
        try:
            return int(zlib.decompress(self._delivered_file.read_bytes()))
        except OSError, zlib.error, ValueError:
            return 0  # an index that is too low only means that more members must be asked about a gap

    def _save_delivered_index(self) -> None:
        """Save the Raft index up to which accounting events were delivered. A failure is only logged."""
        if self.delivered_index == self._saved_index:
            return
        try:
            make_directory(self._delivered_file.parent)
            write_atomically(self._delivered_file, [zlib.compress(b"%d" % self.delivered_index)])  # for the checksum
            self._saved_index = self.delivered_index
        except StorageError as error:  # a full disk must not keep the queue from draining
            log.warning("cannot save the position of the accounting queue", reason=str(error))

    def _write_batch_file(self, number: int, batch: EventBatch) -> None:
        """Atomically write a compressed batch of accounting events to the file for its sequence number."""
        write_atomically(make_directory(self._directory) / str(number), [zlib.compress(batch.encode(), 1)])

    def _read_batch_file(self, number: int) -> EventBatch:
        """Read the batch of accounting events with this sequence number from disk.

        If the file is missing or damaged, this logs an error and returns an empty batch.
        """
        file, batch = self._directory / str(number), EventBatch(self._open.cluster)
        try:
            batch = EventBatch.decode(zlib.decompress(file.read_bytes()))
        except DECODE_ERRORS as error:
            self.request_gap_check()
            damaged_file = file.replace(file.with_name(f"{number}-{file.stat().st_mtime_ns}.damaged"))
            log.error(
                "queued accounting records are unreadable; moving the file aside",
                file=str(damaged_file),
                reason=str(error),
            )
        except FileNotFoundError:
            log.error("file of queued accounting records is missing", file=str(file))
        self._ranges[number] = batch.after, batch.upto
        return batch
