"""Opens a state directory as a whole and recovers what the last run left in it.

    lock                    the process that owns the directory
    raft/hard_state         term and vote
    raft/identity           the storage's ID, its owner, and whether that member may vote
    raft/hints              how far the log was synced and committed
    raft/log-*.seg          the segment log
    raft/repair             a repair that waits for the other controllers
    snapshots/*.snap        the last two snapshots
    blobs/                  job scripts and environments
    code/                   users' code snapshots, which the gateway writes
    checkpoint/             a backup of the latest state, read only on request
    damaged/                the files that repairs have replaced

Opening takes the lock, finds the newest intact snapshot, and checks that the log continues from it. A corrupt snapshot
is reported and moved aside, and the previous one is used if the log reaches back that far. Other damage is an
error, unless the controller has peers from which it can recover (`flurm.storage.rejoin`).
"""

import os
import threading
from collections.abc import Iterable
from pathlib import Path

import structlog

from flurm.raft.events import Recovered
from flurm.raft.records import Configuration, HardState, StorageState
from flurm.storage import read_only, rejoin
from flurm.storage.blobs import BlobStore
from flurm.storage.damaged import MAX_RECENT, Part, RepairStatus
from flurm.storage.errors import CorruptLogError, StorageError, from_os_error
from flurm.storage.files import Device
from flurm.storage.hard_state import ADVICE, HardStateFile
from flurm.storage.hard_state import read as read_hard_state
from flurm.storage.hints import HintFile
from flurm.storage.lock import StateDirLock
from flurm.storage.lost_tail import find_lost_tail
from flurm.storage.recovery import TornTail
from flurm.storage.segments import SEGMENT_BYTES, SegmentLog
from flurm.storage.snapshot_transfer import SnapshotChunk, SnapshotReader, SnapshotReceiver
from flurm.storage.snapshots import LatestSnapshotInfo, SnapshotInfo, SnapshotStore
from flurm.storage.writer import EventCallback, LogWriter

log = structlog.get_logger(__name__)


RESTORE_MARKER = "restoring"
"""A marker file that exists while the directory is being restored or cleared."""


class Store:
    """An open, locked state directory with its Raft log, term and vote, snapshots and job scripts.

    The constructor raises StateDirLockedError, CorruptLogError or StorageError.
    """

    def __init__(
        self,
        directory: Path,
        segment_bytes: int = SEGMENT_BYTES,
        device: Device | None = None,
        blob_device: Device | None = None,
        *,
        rejoin_as: str | None = None,
    ) -> None:
        """Lock and open a controller's state directory, creating it or recovering from a crash if needed.

        `segment_bytes` is the size of a Raft log file. `device` performs the low-level writes, and `blob_device`
        overrides it for job scripts and environments. `rejoin_as` is the name of a controller that has peers, and
        allows setting a corrupt Raft state aside. Raises StateDirLockedError, CorruptLogError or StorageError.
        """
        self.directory = directory
        self.repairs = RepairStatus()
        self.is_closed = False
        self._rejoin_as = rejoin_as
        self.writer_lock = threading.RLock()
        """Held while reopening the log or replacing its writer, which a killed process may still be doing."""
        self._segment_bytes, self._device = segment_bytes, device
        self.lock = StateDirLock(directory)
        self.lock.acquire()
        try:
            self._check_not_interrupted()
            self.hard_state = HardStateFile(directory / "raft" / "hard_state")
            self.snapshots = SnapshotStore(directory / "snapshots")
            self.blobs = BlobStore(directory / "blobs", device=blob_device or device)
            self._outgoing = SnapshotReader(self.snapshots)
            self._open_or_repair()
        except OSError as error:
            self.lock.release()
            raise from_os_error("opening", directory, error) from error
        except BaseException:
            self.lock.release()
            raise

    def reopen(self) -> None:
        """Reload the snapshot and Raft log without releasing the lock, to recover from a failed sync.

        Writers must be stopped first. Raises CorruptLogError or StorageError.
        """
        self.segments.close()
        self.hints.close()
        self._incoming.close()
        try:
            self._open_or_repair()
        except OSError as error:
            raise from_os_error("opening", self.directory, error) from error

    @property
    def is_deleted(self) -> bool:
        """Whether the state directory was removed after it was opened, so that writes go to unlinked files."""
        return self.lock.is_deleted and not os.access(self.directory / "raft", os.F_OK)

    def _check_not_interrupted(self) -> None:
        """Raise StorageError if a restore or clear of the state directory was left unfinished."""
        if (self.directory / RESTORE_MARKER).exists():
            problem = f"restoring a backup to {self.directory}, or clearing that directory, was interrupted"
            raise StorageError(f"{problem}: repeat `flurm backup restore --force FILE` or `flurm slurmctld -c`")

    def _open_or_repair(self) -> None:
        """Open the snapshot and the Raft log. A controller with peers sets aside what it cannot read."""
        member, repair = self._rejoin_as, rejoin.read_marker(self.directory)
        if member is None:
            if repair is not None and not repair.keeps_log and (repair.is_discarding or self._is_joining()):
                raise StorageError(f"the cluster state is incomplete: {repair.describe(self.directory)}")
            self._open_newest()
            return
        if repair is not None and repair.is_discarding:
            rejoin.discard_state(self.directory, member, repair.problem)
        try:
            rejoin.check_has_log(self.directory)
            self._open_newest()
        except CorruptLogError as error:
            self._check_has_peers(error)
            rejoin.discard_state(self.directory, member, error.summary)
            self._open_newest()
        try:
            self._load_hard_state()
        except CorruptLogError as error:
            self._check_has_peers(error)
            rejoin.discard_vote(self.directory, member, error.summary, self.segments.last_term)
        if (repair := rejoin.read_marker(self.directory)) is not None:
            self.repairs.report(Part.STATE, repair.describe(self.directory))

    def _check_has_peers(self, error: CorruptLogError) -> None:
        """Raise CorruptLogError if the stored membership says that no other controller has the damaged state."""
        if rejoin.is_sole_voter(self.directory):
            advice = (
                "Nothing was changed, because the last readable membership has only one voter. Restore a backup, or "
                "run `flurm storage accept-loss`. If other controllers have joined since and have a leader, move raft, "
                "snapshots and blobs out of the state directory instead."
            )
            raise CorruptLogError(error.path, error.offset, error.problem, advice)

    def _check_log_end(self, last_index: int, torn: TornTail | None) -> None:
        """Give up the vote if the log has lost synced entries. Without peers, raise LostEntriesError instead."""
        lost = find_lost_tail(self.directory, last_index, torn, self.hints.synced_index, self._snapshot_position()[0])
        if lost is None:
            return
        if self._rejoin_as is None or rejoin.is_sole_voter(self.directory):
            raise lost.error
        rejoin.discard_tail(self.directory, self._rejoin_as, lost.error.summary, lost.lost_index)
        self.hints.lower(last_index)

    def _is_joining(self) -> bool:
        """Return whether the stored identity withholds the vote. The log writer may be running."""
        return read_hard_state(self.hard_state.path).storage_state is StorageState.JOINING

    def finish_rejoin(self) -> None:
        """End the repair of the Raft state once this controller may vote again. Raises StorageError or OSError."""
        if Part.STATE not in self.repairs.unfinished:
            return
        with self.writer_lock:
            if not self._is_joining():
                repair = rejoin.read_marker(self.directory)
                (self.directory / rejoin.MARKER).unlink(missing_ok=True)
                kept = f"; the previous files are in {self.directory / repair.archive}" if repair else ""
                self.repairs.finish(Part.STATE, f"recovered from the other controllers{kept}")

    def _load_hard_state(self) -> HardState:
        """Load the term and vote. Raises CorruptLogError if they are unreadable or older than the log."""
        hard_state = self.hard_state.load()
        if hard_state.term < self.segments.last_term:
            problem = f"expected term {self.segments.last_term} or later, found {hard_state.term}"
            raise CorruptLogError(self.hard_state.path, 0, problem, ADVICE)
        return hard_state

    def _open_newest(self) -> None:
        """Find the newest intact snapshot, open the Raft log that follows it, and log any damage found."""
        newest = self.snapshots.newest_info()
        self.snapshot: SnapshotInfo | None = newest.snapshot
        self.hints = HintFile(self.directory)
        self.segments = self._open_log(newest, self._segment_bytes, self._device)
        self._incoming = SnapshotReceiver(self.snapshots, self._device)
        self._report_recovery(newest)

    def recovery_event(self) -> Recovered:
        """Build a Raft server's first event from the hard state, snapshot position and later log entries.

        Raises CorruptLogError if the hard state is older than the log, for example because its file was lost.
        """
        index, term = self._snapshot_position()
        return Recovered(
            hard_state=self._load_hard_state(),
            snapshot_index=index,
            snapshot_term=term,
            entries=tuple(self.segments.read(index + 1, self.segments.last_index)),
            configuration=self.snapshot.configuration if self.snapshot else None,
            hints=self.hints.hints,
        )

    def writer(self, notify: EventCallback, refused_epoch: int = -1) -> LogWriter:
        """Create an unstarted Raft log writer that reports its results to `notify`.

        It drops appends from `refused_epoch` or earlier. The Raft server starts a new epoch after each failed write.
        """
        return LogWriter(
            self.segments, self.hard_state, notify, self._incoming, self.blobs.sync, refused_epoch, self.hints
        )

    def take_snapshot(
        self,
        index: int,
        term: int,
        chunks: Iterable[bytes],
        writer: LogWriter | None,
        configuration: Configuration | bytes | None = None,
    ) -> None:
        """Write a snapshot of the state at (`index`, `term`), then compact the log to the oldest snapshot.

        Job scripts and environments are synced first, because compaction removes their copies in the Raft log. The call
        blocks on the disk. Without a `writer`, the log is not compacted. Raises StorageError.
        """
        self.blobs.sync()
        self.snapshots.write(index, term, chunks, configuration)
        if writer is not None:
            writer.compact(self.snapshots.oldest_index())

    def replace_snapshots(self, index: int, term: int, content: bytes, configuration: Configuration | None) -> None:
        """Write a snapshot and delete the older ones, which hold a wrong state. Raises StorageError."""
        self.blobs.sync()
        self.snapshots.write(index, term, [content], configuration, is_repair=True)
        self._outgoing.close()

    def remove_snapshots(self, paths: Iterable[Path]) -> None:
        """Delete damaged snapshots that a new one replaces, and stop sending them to peers. Raises OSError."""
        self.snapshots.remove(paths)
        self._outgoing.close()

    def read_chunk(self, index: int, offset: int, size: int) -> SnapshotChunk:
        """Read a snapshot chunk to send to another member. Thread-safe, even while new snapshots are written.

        If `offset` is 0 or snapshot `index` is gone, the chunk is the start of the newest snapshot. A snapshot stays
        readable once its transfer has begun. Raises StorageError, also if there is no snapshot.
        """
        return self._outgoing.read(index, offset, size)

    def close(self) -> None:
        """Close the state directory's files and release its lock; log writers must be stopped first."""
        self.is_closed = True
        self.segments.close()
        self.hints.close()
        self._incoming.close()
        self._outgoing.close()
        self.blobs.close()
        self.lock.release()

    def _snapshot_position(self) -> tuple[int, int]:
        """Return the Raft (index, term) of the snapshot found on opening, or (0, 0) if there was none."""
        return (self.snapshot.index, self.snapshot.term) if self.snapshot else (0, 0)

    def _open_log(self, newest: LatestSnapshotInfo, segment_bytes: int, device: Device | None) -> SegmentLog:
        """Open the Raft log, discarding it if it ends before the newest snapshot or conflicts with it.

        Raises CorruptLogError if entries are missing between the snapshot and the log.
        """
        index, term = self._snapshot_position()
        if newest.damaged and not read_only.segment_paths(self.directory):
            error = newest.damaged[0]
            raise CorruptLogError(error.path, error.offset, error.problem, error.advice)
        segments = SegmentLog(self.directory / "raft", index, term, segment_bytes, device, self._check_log_end)
        base_index, _ = segments.base
        if base_index > index:
            segments.close()
            problem = f"expected entry {index + 1}, but the Raft log starts at entry {segments.first_index}"
            problem += "".join(f", and {damaged.summary}" for damaged in newest.damaged)
            advice = "Entries are missing between the newest readable snapshot and the Raft log. Restore a backup."
            raise CorruptLogError(segments.directory, 0, problem, advice)
        # A leader's snapshot is installed before the log is reset. A crash in between leaves a log that ends before the
        # snapshot or conflicts with it, and that log is discarded.
        if not segments.has_entry(index, term):
            self.blobs.sync()
            self.hints.lower(index)
            segments.reset(index, term)
        return segments

    def _report_recovery(self, newest: LatestSnapshotInfo) -> None:
        """Log the damage and torn writes found while opening, and move corrupt snapshots aside."""
        for damaged in newest.damaged:
            moved_to = damaged.path.rename(damaged.path.with_suffix(".damaged"))
            self.repairs.report(Part.SNAPSHOT, damaged.summary)
            self.repairs.finish(Part.SNAPSHOT, f"using the previous snapshot and the log; the file is now {moved_to}")
        for old in sorted(self.snapshots.directory.glob("*.damaged"))[1:-MAX_RECENT]:
            old.unlink()
        for missing in self.blobs.packs.damaged:
            log.warning("stored job script or environment is unreadable", reason=str(missing))
        for torn in self.blobs.packs.torn:
            log.info(
                "job scripts or environments were incompletely written; recovering them from the Raft log",
                reason=str(torn),
            )
        tail = self.segments.torn
        if tail is not None:
            log.warning(
                "discarded an incomplete write at the end of the Raft log",
                file=tail.path,
                offset=tail.offset,
                bytes=tail.length,
                why=tail.problem,
            )


def check_holds_state(directory: Path) -> None:
    """Raise StorageError unless `directory` contains a cluster state or an interrupted restore."""
    if not ((directory / "raft").is_dir() or (directory / RESTORE_MARKER).exists()):
        raise StorageError(f"{directory} contains no cluster state")
