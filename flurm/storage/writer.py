"""The log writer: a thread that batches appends into group commits, so that no other thread waits for the disk.

It writes all queued appends with one write and one fdatasync, while the next group accumulates. It reports `Appended`
for the last durable entry, or `AppendFailed` on a storage error.

It then notes the log's new end in the hint file, which is not synced and delays no report.

After a failure the writer drops the remaining appends of that epoch, which would leave a gap, and the Raft server
starts a new epoch. A poisoned log rejects every append until its owner reopens storage.

Chunks of a leader's snapshot go through the same queue, with one sync each, so that the log reset after the last chunk
is ordered with the appends. The Raft server's own limits keep the bounded queue from filling, so a full queue is a bug.
"""

import queue
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import msgspec
import structlog

from flurm.raft.effects import Append, StoreChunk
from flurm.raft.events import Appended, AppendFailed, ChunkFailed, ChunkStored, FailureKind, SnapshotStored
from flurm.raft.records import Entry, HardState, Hints
from flurm.storage.errors import LogPoisonedError, StorageError, StorageFullError
from flurm.storage.hard_state import HardStateFile
from flurm.storage.hints import HintFile
from flurm.storage.segments import SegmentLog
from flurm.storage.snapshot_transfer import SnapshotReceiver
from flurm.storage.snapshots import SnapshotInfo
from flurm.util.supervised_threads import LinkedThread

MAX_QUEUED = 65_536
MAX_GROUP_BYTES = 4 * 1024 * 1024

type WriterEvent = Appended | AppendFailed | ChunkStored | ChunkFailed | SnapshotStored
type EventCallback = Callable[[WriterEvent], None]

log = structlog.get_logger(__name__)


class WriterStats(msgspec.Struct):
    """Cumulative statistics of the thread that writes the Raft log."""

    syncs: int = 0
    entries: int = 0
    bytes: int = 0
    failures: int = 0
    largest_group: int = 0
    failure: str | None = None
    """The error of the last failed append, or None once later entries have been written."""


class _Compact(msgspec.Struct, frozen=True):
    """A request to the Raft log writer to delete the segments that hold no entry after index `upto`."""

    upto: int


class _Call(msgspec.Struct, frozen=True):
    """A request to the Raft log writer to call `task` between two writes."""

    task: Callable[[], Any]
    result: Future[Any]

    def run(self) -> None:
        """Pass the task's result or exception to its caller, unless the caller has stopped waiting."""
        if self.result.set_running_or_notify_cancel():
            try:
                self.result.set_result(self.task())
            except Exception as error:
                self.result.set_exception(error)


class _SaveHints(msgspec.Struct, frozen=True):
    """A request that wakes an idle Raft log writer, which updates the hint file after every request."""


class _Stop(msgspec.Struct, frozen=True):
    """A request to the Raft log writer thread to exit after the work queued before it."""


type _Request = Append | StoreChunk | _Compact | _Call | _SaveHints | _Stop


class LogWriter:
    """A thread that owns the Raft log, term and vote from `start` to `stop`, and writes them in groups.

    `notify` runs on that thread and must not block or raise. `incoming` receives snapshot chunks. `sync_blobs` is
    called before log entries that may hold the only durable copy of a job script or environment are discarded. The Raft
    server starts a new epoch after each failed write. `refused_epoch` is the one in which the previous writer failed,
    which its owner may not know yet.
    """

    def __init__(
        self,
        segments: SegmentLog,
        hard_state: HardStateFile,
        notify: EventCallback,
        incoming: SnapshotReceiver | None = None,
        sync_blobs: Callable[[], None] = lambda: None,
        refused_epoch: int = -1,
        hint_file: HintFile | None = None,
    ) -> None:
        """Set up, without starting it, the thread that writes the Raft log, term and vote.

        `notify` gets each result on that thread. `incoming` stores snapshot chunks. `sync_blobs` makes job scripts and
        environments durable before a received snapshot replaces the log. Appends up to `refused_epoch` are dropped; the
        Raft server starts a new epoch after each failed write.
        """
        self.counters = WriterStats()
        self.refused_epoch = refused_epoch
        self._segments = segments
        self._hard_state = hard_state
        self._hint_file = hint_file
        self._hints: Hints | None = None
        self._notify = notify
        self._incoming = incoming
        self._sync_blobs = sync_blobs
        self._queue: queue.SimpleQueue[_Request] = queue.SimpleQueue()
        self._epoch = 0
        self._crash: Exception | None = None
        self._thread = LinkedThread("writes the Raft log", self._run)

    def start(self) -> None:
        """Start the writer thread."""
        self._thread.start()

    def submit(self, work: Append | StoreChunk) -> None:
        """Queue an append or a snapshot chunk. The result is reported through `notify`.

        Raises queue.Full, or LogPoisonedError if the writer has crashed.
        """
        if self._crash is not None:
            raise LogPoisonedError(f"the Raft log writer crashed, so the log must be reopened: {self._crash!r}")
        self._put(work)

    def save_hints(self, hints: Hints | None) -> None:
        """Have the Raft server's `hints` written soon, without splitting a group of appends."""
        if hints is not None and hints != self._hints:
            self._hints = hints
            if not self._queue.qsize():
                self._put(_SaveHints())

    def compact(self, upto: int) -> None:
        """Queue the removal of segments that hold no entry after ``upto``. Raises queue.Full."""
        self._put(_Compact(upto))

    def call[T](self, task: Callable[[], T], timeout_s: float) -> T:
        """Return `task()`, called on the writer thread. Raises its exception, or TimeoutError."""
        result: Future[T] = Future()
        self._put(_Call(task, result))
        try:
            return self._wait_for(result, timeout_s)
        finally:
            result.cancel()

    def _wait_for[T](self, result: Future[T], timeout_s: float) -> T:
        return result.result(timeout_s)

    def _put(self, request: _Request) -> None:
        """Queue a request for the Raft log writer thread, or raise queue.Full instead of blocking."""
        if self._queue.qsize() >= MAX_QUEUED:
            raise queue.Full
        self._queue.put(request)

    def queue_length(self) -> int:
        """Return the number of queued requests."""
        return self._queue.qsize()

    def stop(self, timeout_s: float = 30.0) -> None:
        """Finish all queued work and stop the thread. Raises StorageError if that takes longer than `timeout_s`."""
        self._queue.put(_Stop())
        self._thread.join(timeout_s)
        if self._thread.is_alive():
            raise StorageError(f"the Raft log writer did not finish within {timeout_s:g} s: the disk is not responding")

    def _run(self) -> None:
        """Process queued Raft log requests until stopped, and report a crash as a fatal append failure."""
        try:
            while self._process(self._queue.get()):
                pass
        except Exception as error:
            log.exception("Raft log writer crashed")
            self._crash, self.refused_epoch = error, self._epoch
            self._notify(AppendFailed(0, FailureKind.POISONED, f"the log writer crashed: {error!r}", self._epoch))

    def _process(self, request: _Request | None) -> bool:
        """Process a request and any appends queued behind it. Return False if the writer should stop."""
        while request is not None:
            if isinstance(request, Append):
                group, following = self._gather(request)
                self._write(group)
                self._update_hint_file()
                request = following
                continue
            if isinstance(request, StoreChunk):
                self._store_chunk(request)
            elif isinstance(request, _Call):
                request.run()
            elif isinstance(request, _Compact):
                self._compact(request.upto)
            self._update_hint_file()
            return not isinstance(request, _Stop)
        return True

    def _update_hint_file(self) -> None:
        if self._hint_file is not None and self._segments.is_usable:
            self._hint_file.update(self._segments.last_index, self._hints)

    def _lower_synced_index(self, index: int) -> None:
        """Record that the entries after `index` are about to be replaced, so that a crash does not look like a loss."""
        if self._hint_file is not None:
            self._hint_file.lower(index)

    def _gather(self, first: Append) -> tuple[list[Append], _Request | None]:
        """Collect the queued appends that can be written with `first`. Return them and the next request, if any."""
        group, size = [first], _payload_bytes(first)
        while size < MAX_GROUP_BYTES:
            try:
                request = self._queue.get_nowait()
            except queue.Empty:
                break
            if not isinstance(request, Append) or not _can_batch(group[-1], request):
                return group, request
            group.append(request)
            size += _payload_bytes(request)
        return group, None

    def _write(self, group: list[Append]) -> None:
        """Write consecutive Raft appends with one sync of the log, and report success or failure.

        Appends that were issued before the Raft server learned of an earlier failure are dropped silently.
        """
        self._epoch = group[0].epoch
        if self._epoch <= self.refused_epoch:
            return
        entries = [entry for append in group for entry in append.entries]
        try:
            hard_state = self._store(group[0].hard_state, entries)
        except StorageError as error:
            self._report_failure(error)
            return
        self._update_stats(entries)
        self._notify(Appended(self._segments.last_index, self._segments.last_term, hard_state, self._epoch))

    def _store(self, hard_state: HardState | None, entries: list[Entry]) -> HardState | None:
        """Durably write the Raft term and vote, if given, and then the entries; return `hard_state`.

        Existing entries from the first new index onward are replaced.
        """
        if hard_state is not None:
            self._hard_state.save(hard_state)
        if entries:
            self._lower_synced_index(entries[0].index - 1)
            self._segments.replace(entries)
        return hard_state

    def _report_failure(self, error: StorageError) -> None:
        """Log, count and report a failed Raft append, and drop later ones until the server has seen it."""
        self.refused_epoch = self._epoch
        self.counters.failures += 1
        self.counters.failure = str(error)
        kind = _failure_kind(error)
        log.error(
            "cannot append to the Raft log", reason=str(error), kind=kind.value, last_index=self._segments.last_index
        )
        self._notify(AppendFailed(self._segments.last_index, kind, str(error), self._epoch))

    def _store_chunk(self, chunk: StoreChunk) -> None:
        """Store a chunk of the Raft leader's snapshot and report the result.

        After the last chunk, the log is made to continue from that snapshot.
        """
        assert self._incoming is not None, "this log writer is not set up to receive snapshots"
        stored = self._incoming.store(chunk)
        if isinstance(stored, SnapshotInfo):
            self._restart_log_after(stored, chunk)
        elif stored is not None:
            self._notify(stored)

    def _restart_log_after(self, snapshot: SnapshotInfo, chunk: StoreChunk) -> None:
        """Make the log continue from a newly installed snapshot, as reopening the directory would."""
        try:
            self._sync_blobs()
            # If the log has the snapshot's last entry, keep the later entries: they may have been acknowledged (Raft
            # paper, section 7).
            if self._segments.has_entry(snapshot.index, snapshot.term):
                self._segments.truncate_prefix(snapshot.index)
            else:
                self._lower_synced_index(snapshot.index)
                self._segments.reset(snapshot.index, snapshot.term)
        except StorageError as error:
            # The log no longer matches the snapshot, so it must not be written until storage is reopened.
            self._segments.poison(f"resetting the Raft log after snapshot {snapshot.index} failed: {error}")
            self._report_failure(
                LogPoisonedError(f"cannot reset the Raft log after snapshot {snapshot.index}: {error}")
            )
            return
        log.info("snapshot received from the leader", index=snapshot.index, term=snapshot.term, bytes=snapshot.size)
        self._notify(SnapshotStored(snapshot.index, snapshot.term, snapshot.configuration or chunk.configuration))

    def _compact(self, upto: int) -> None:
        """Delete the Raft log segments that hold no entry after index `upto`, only logging a failure."""
        try:
            self._segments.truncate_prefix(upto)
        except StorageError as error:
            # The log is merely longer than it has to be; the next snapshot tries again.
            log.warning("Raft log compaction failed; will retry after the next snapshot", upto=upto, reason=str(error))

    def _update_stats(self, entries: list[Entry]) -> None:
        """Count one successful sync of these Raft entries, and clear the last error if there are any."""
        self.counters.failure = None if entries else self.counters.failure
        self.counters.syncs += 1
        self.counters.entries += len(entries)
        self.counters.bytes += sum(len(entry.payload) for entry in entries)
        self.counters.largest_group = max(self.counters.largest_group, len(entries))


def _failure_kind(error: StorageError) -> FailureKind:
    """Classify a storage error for the Raft server: disk full, log must be reopened, or other failure."""
    if isinstance(error, StorageFullError):
        return FailureKind.FULL
    return FailureKind.POISONED if isinstance(error, LogPoisonedError) else FailureKind.FAILED


def _payload_bytes(append: Append) -> int:
    """Return the total payload size of the Raft entries in an append request."""
    return sum(len(entry.payload) for entry in append.entries)


def _can_batch(last: Append, append: Append) -> bool:
    """Return whether the Raft log write `append` can share a sync with the preceding one, `last`.

    Its entries must follow directly, with no storage failure in between (the same epoch), and it must carry no term or
    vote.
    """
    if append.hard_state is not None or append.epoch != last.epoch or not append.entries or not last.entries:
        return False
    return append.entries[0].index == last.entries[-1].index + 1
