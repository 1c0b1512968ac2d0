"""In-memory model of a Raft member's asynchronous storage.

The model follows the contract of `flurm.storage`. Requests are executed in order, consecutive appends share one sync,
hard state is written before entries, and a conflicting log suffix is truncated before its replacement is written.

In a crash, the write in progress may reach the disk completely, partly or not at all. Queued requests are lost.
"""

import random
from collections import deque
from collections.abc import Callable
from pathlib import Path

import msgspec

from flurm.raft.effects import Append, StoreChunk
from flurm.raft.events import (
    Appended,
    AppendFailed,
    ChunkFailed,
    ChunkStored,
    Event,
    FailureKind,
    Recovered,
    SnapshotStored,
    SnapshotTaken,
)
from flurm.raft.records import Configuration, Entry, HardState, Hints
from flurm.storage.lost_tail import find_lost_tail
from flurm.storage.records import encode_header, encode_record
from flurm.storage.recovery import SegmentScan, scan_segment
from flurm.storage.rejoin import without_vote


class Snapshot(msgspec.Struct, frozen=True):
    """A Raft snapshot on a simulated disk: the state machine after the entry at `index` and `term`."""

    index: int = 0
    term: int = 0
    configuration: Configuration | None = None
    data: bytes = b""


type Request = Append | StoreChunk | Snapshot
type CallLater = Callable[[float, Callable[[], None]], None]


class Disk:
    """The simulated storage of one Raft member.

    `call_later` schedules a callback after a delay in milliseconds, and `notify` receives completion events. A `full`
    disk rejects writes. A `broken` disk must be reopened, so its member has to restart.
    """

    def __init__(
        self, rng: random.Random, sync_ms: tuple[float, float], call_later: CallLater, notify: Callable[[Event], None]
    ) -> None:
        """Create empty simulated storage for one Raft member.

        `sync_ms` is the (minimum, maximum) duration of a write. `call_later` schedules a callback after a delay in
        milliseconds, and `notify` receives completion events.
        """
        self._rng = rng
        self._sync_ms = sync_ms
        self._call_later = call_later
        self._notify = notify
        self.slow_ms = 0.0
        self.full = False
        self.broken = False
        self.hard_state = HardState()
        self.hints = Hints()
        self.snapshot = Snapshot()
        self.base_index = 0
        self.entries: list[Entry] = []
        self._received_chunks = b""
        self._queue: deque[Request] = deque()
        self._writing: list[Request] = []
        self._failed_epoch = -1
        self._generation = 0

    @property
    def last_position(self) -> tuple[int, int]:
        """The index and term of the last Raft log entry on the simulated disk."""
        if self.entries:
            return self.entries[-1].index, self.entries[-1].term
        return (self.base_index, self.snapshot.term) if self.base_index else (0, 0)

    @property
    def continues_snapshot(self) -> bool:
        """Whether the log starts right after the snapshot or contains the snapshot's last entry.

        Any other log is left over from before the snapshot was installed.
        """
        if self.base_index == self.snapshot.index:
            return True
        position = self.snapshot.index - self.base_index - 1
        return 0 <= position < len(self.entries) and self.entries[position].term == self.snapshot.term

    def has_entry(self, entry: Entry) -> bool:
        """Return whether the entry is durable, either in the log or covered by the snapshot."""
        if entry.index <= self.snapshot.index:
            return True
        position = entry.index - self.base_index - 1
        return 0 <= position < len(self.entries) and self.entries[position].term == entry.term

    def submit(self, request: Request) -> None:
        """Queue a Raft log append or snapshot write. Its result is delivered later as an event."""
        self._queue.append(request)
        if not self._writing:
            self._start_write()

    def crash(self) -> None:
        """Discard all pending requests. Part of the write in progress may still reach the disk."""
        self._generation += 1
        if self._writing and self._rng.random() < 0.7:
            self._write_partially(self._writing)
        self._writing, self._received_chunks = [], b""
        self._queue.clear()

    def recover(self) -> Recovered:
        """Reopen the disk and return its contents, dropping a log that does not continue the snapshot."""
        snapshot = self.snapshot
        if not self.continues_snapshot:
            self.entries = []
        self.entries = [entry for entry in self.entries if entry.index > snapshot.index]
        self.base_index = snapshot.index
        self._failed_epoch = -1
        self.broken = False
        entries = tuple(self.entries)
        return Recovered(
            self.hard_state, snapshot.index, snapshot.term, entries, snapshot.configuration, None, self.hints
        )

    def damage_log_tail(self, member: str) -> None:
        """Damage the last entries of a crashed `member`, and let the real storage code judge what remains."""
        self.recover()
        if not self.entries:
            return
        path, synced_index = Path("log"), self.last_position[0]
        data = encode_header(self.base_index + 1, self.snapshot.term)
        data += b"".join(encode_record(entry, starts_batch=True) for entry in self.entries)
        scan = scan_segment(path, data, is_last=True)
        assert scan is not None
        damaged = damage_tail(data, scan, self._rng)
        if len(damaged) == len(data) and self._rng.random() < 0.5:
            synced_index = 0  # A flipped bit must be noticed even if the power failure has cost the hints.
        scan = scan_segment(path, damaged, is_last=True)
        assert scan is not None
        del self.entries[len(scan.offsets) :]
        if lost := find_lost_tail(path, scan.last_index, scan.torn, synced_index, self.snapshot.index):
            self.hard_state = without_vote(self.hard_state, member, f"{self._rng.random()}", 0, lost.lost_index)

    def _start_write(self) -> None:
        """Start the next request, batching an append with the contiguous appends queued behind it."""
        request = self._queue.popleft()
        self._writing = [request]
        while isinstance(request, Append) and self._queue and _can_batch(request, self._queue[0]):
            request = self._queue.popleft()
            self._writing.append(request)
        low, high = self._sync_ms
        duration_ms = low + (high - low) * self._rng.random() + self.slow_ms * self._rng.random()
        generation = self._generation
        self._call_later(duration_ms, lambda: self._finish_write(generation))

    def _finish_write(self, generation: int) -> None:
        """Complete the simulated write in progress and report its result, unless a crash intervened.

        `generation` is the disk's crash count when the write started.
        """
        if generation != self._generation:
            return
        batch, self._writing = self._writing, []
        event = self._execute(batch)
        if self._queue:
            self._start_write()
        if event is not None:
            self._notify(event)

    def _execute(self, requests: list[Request]) -> Event | None:
        """Apply a batch of requests to the disk and return the completion event, if there is one."""
        request = requests[0]
        if isinstance(request, Append):
            return self._append([append for append in requests if isinstance(append, Append)])
        if isinstance(request, StoreChunk):
            return self._store_chunk(request)
        return self._save_snapshot(request)

    def _append(self, batch: list[Append]) -> Event | None:
        """Write a batch of Raft log appends to the simulated disk and return the success or failure event.

        After a failure, further appends with the same or an earlier `epoch` number are dropped, and None is returned.
        """
        epoch = batch[0].epoch
        if epoch <= self._failed_epoch:
            return None
        entries = [entry for append in batch for entry in append.entries]
        if self.full or self.broken:
            self._failed_epoch = epoch
            # A failed append may or may not have truncated the conflicting suffix.
            if entries and self._rng.random() < 0.5:
                self._truncate_from(entries[0].index)
            kind = FailureKind.POISONED if self.broken else FailureKind.FULL
            return AppendFailed(self.last_position[0], kind, "no space" if self.full else "broken", epoch)
        self._write(batch[0].hard_state, entries)
        return Appended(*self.last_position, batch[0].hard_state, epoch)

    def _write(self, hard_state: HardState | None, entries: list[Entry]) -> None:
        """Store Raft's hard state, if given, and then log entries, replacing any from their first index on."""
        if hard_state is not None:
            self.hard_state = hard_state
        if entries:
            self._truncate_from(entries[0].index)
            last_index = self.last_position[0]
            assert entries[0].index == last_index + 1, (
                f"non-contiguous Raft log: entry {entries[0].index} written after {last_index}"
            )
            self.entries += entries

    def _truncate_from(self, first_index: int) -> None:
        """Delete the Raft log entries from `first_index` on, which must not have been compacted."""
        assert first_index > self.base_index, (
            f"cannot replace entry {first_index}: the log on disk begins after {self.base_index}"
        )
        del self.entries[first_index - self.base_index - 1 :]

    def _store_chunk(self, chunk: StoreChunk) -> Event:
        """Store a chunk of the leader's snapshot, and install the snapshot after the last chunk."""
        if self.full:
            return ChunkFailed(chunk.index, 0, "no space")
        if chunk.offset == 0:
            self._received_chunks = b""
        if chunk.offset != len(self._received_chunks):
            return ChunkFailed(chunk.index, 0, "a snapshot chunk is missing")
        self._received_chunks += chunk.data
        if not chunk.done:
            return ChunkStored(chunk.index, len(self._received_chunks))
        self.snapshot = Snapshot(chunk.index, chunk.term, chunk.configuration, self._received_chunks)
        self.entries, self.base_index = [], chunk.index
        return SnapshotStored(chunk.index, chunk.term, chunk.configuration)

    def _save_snapshot(self, snapshot: Snapshot) -> Event | None:
        """Save a local snapshot and compact the log.

        Return None if the disk is full or the snapshot is no newer than the stored one.
        """
        if self.full or snapshot.index <= self.snapshot.index:
            return None
        self.snapshot = snapshot
        self.entries = [entry for entry in self.entries if entry.index > snapshot.index]
        self.base_index = snapshot.index
        return SnapshotTaken(snapshot.index, snapshot.term)

    def _write_partially(self, requests: list[Request]) -> None:
        """Persist a random part of a write that a crash interrupted."""
        request = requests[0]
        if isinstance(request, Append):
            entries = [entry for append in requests if isinstance(append, Append) for entry in append.entries]
            if request.epoch <= self._failed_epoch or self.full or self.broken:
                return
            written = entries[: self._rng.randint(0, len(entries))]
            if entries and not written and self._rng.random() < 0.5:
                self._truncate_from(entries[0].index)
            self._write(request.hard_state, written)
        elif isinstance(request, Snapshot):
            self._save_snapshot(request)
        elif request.done and request.offset == len(self._received_chunks) and not self.full:
            data = self._received_chunks + request.data
            self.snapshot = Snapshot(request.index, request.term, request.configuration, data)


def damage_tail(data: bytes, scan: SegmentScan, rng: random.Random) -> bytes:
    """Return a log segment with one bit of its last record flipped, or cut off within its last three records."""
    if rng.random() < 0.5:
        return data[: rng.randrange(scan.offsets[-3:][0], scan.end)]
    at = rng.randrange(scan.offsets[-1], scan.end)
    return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]


def _can_batch(previous: Append, request: Request) -> bool:
    """Return whether `request` directly continues the previous append and can share its sync."""
    if not isinstance(request, Append) or request.hard_state is not None or request.epoch != previous.epoch:
        return False
    return bool(previous.entries and request.entries) and request.entries[0].index == previous.entries[-1].index + 1
