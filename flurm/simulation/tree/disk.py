"""A simulated disk under the real storage code, which loses or tears unsynced writes on power loss.

The files are real, and live in `/dev/shm` if it exists. The device saves the bytes that each write replaces until the
file is synced. On power loss, each unsynced write is undone, kept, or kept in only some of its sectors.

A sync takes virtual time. The plan can make it fail, which leaves the unsynced writes in an unpredictable state. The
real log writer runs as a simulation task instead of a thread.
"""

import errno
import os
from collections.abc import Iterable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from flurm.otp.runtime.sim import Scheduler, SimEvent, SimInbox, Task
from flurm.raft.effects import Append, StoreChunk
from flurm.raft.records import Configuration, HardState
from flurm.simulation.tree.recording import JobTraceRecorder
from flurm.storage.errors import StorageError, StorageFullError
from flurm.storage.files import Device
from flurm.storage.hard_state import HardStateFile
from flurm.storage.layout import Store
from flurm.storage.writer import EventCallback, LogWriter

SECTOR_BYTES = 512
SYNC_TIME_RANGE_S = (0.0002, 0.002)
SEGMENT_BYTES = 64 * 1024


class UnsyncedWrite:
    """A write that is not durable yet, with the bytes that it replaced."""

    __slots__ = ("data", "offset", "old_data")

    def __init__(self, offset: int, old_data: bytes, data: bytes) -> None:
        """Record that `data` replaced `old_data` at a file offset, so that a power loss can undo it."""
        self.offset, self.old_data, self.data = offset, old_data, data


class SimDisk:
    """The current faults and unsynced writes of one host's disk."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create a healthy simulated disk that takes its virtual time and randomness from `scheduler`."""
        self.scheduler = scheduler
        self.slow_s = 0.0
        """Extra latency added to each sync."""
        self.full = False
        self.failing_syncs = 0
        """The number of upcoming syncs that will fail."""
        self._unsynced: dict[int, tuple[int, list[UnsyncedWrite]]] = {}  # inode -> (duplicated fd, writes)

    def wait_for_sync(self) -> None:
        """Block the current simulation task for the duration of one sync. Outside a task, do nothing."""
        if self.scheduler.running is not None:
            duration_s = self.scheduler.random.uniform(*SYNC_TIME_RANGE_S) + self.slow_s
            self.scheduler.park(self.scheduler.now_s + duration_s)

    def track_write(self, fd: int, offset: int, data: bytes) -> None:
        """Save the bytes that a write is about to replace, so that the write can be undone."""
        inode = os.fstat(fd).st_ino
        if inode not in self._unsynced:
            self._unsynced[inode] = (os.dup(fd), [])
        self._unsynced[inode][1].append(UnsyncedWrite(offset, os.pread(fd, len(data), offset), data))

    def mark_synced(self, fd: int) -> None:
        """Mark all writes to a file as durable."""
        dup_fd, _ = self._unsynced.pop(os.fstat(fd).st_ino, (-1, []))
        if dup_fd >= 0:
            os.close(dup_fd)

    def fail_sync(self, fd: int) -> None:
        """Simulate a failed sync by randomly losing or tearing the file's unsynced writes."""
        unsynced = self._unsynced.pop(os.fstat(fd).st_ino, None)
        if unsynced is not None:
            self._damage_writes(*unsynced)

    def lose_power(self) -> None:
        """Randomly lose or tear the unsynced writes of every file."""
        while self._unsynced:
            self._damage_writes(*self._unsynced.popitem()[1])

    def _damage_writes(self, fd: int, writes: list[UnsyncedWrite]) -> None:
        """Randomly undo, keep or tear each write, then close the descriptor."""
        rng = self.scheduler.random
        old_size = os.fstat(fd).st_size
        size = min([old_size, *(write.offset for write in writes if not write.old_data)])
        for write in reversed(writes):
            os.pwrite(fd, write.old_data, write.offset)
        for write in writes:
            outcome = rng.choice(("lost", "kept", "torn"))
            for start, data in _split_into_sectors(write):
                if outcome == "kept" or (outcome == "torn" and rng.random() < 0.5):
                    os.pwrite(fd, data, start)
                    size = max(size, start + len(data))
        os.ftruncate(fd, size)
        os.close(fd)


def _split_into_sectors(write: UnsyncedWrite) -> Iterable[tuple[int, bytes]]:
    """Split a write at sector boundaries and yield (offset, data) pairs."""
    start, end = write.offset, write.offset + len(write.data)
    while start < end:
        stop = min(end, (start // SECTOR_BYTES + 1) * SECTOR_BYTES)
        yield start, write.data[start - write.offset : stop - write.offset]
        start = stop


class SimDevice(Device):
    """A storage device with the faults of a `SimDisk`.

    `simulate_latency` must be false if the calling code holds a thread lock during I/O.
    """

    def __init__(self, disk: SimDisk, simulate_latency: bool) -> None:
        """Subject real file I/O to the faults of `disk`. With `simulate_latency`, syncs take virtual time."""
        self._disk = disk
        self._simulate_latency = simulate_latency

    def write(self, fd: int, data: bytes, offset: int) -> None:
        """Write to a file so that a simulated power loss can undo it. Raises ENOSPC if the disk is full."""
        if self._disk.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._disk.track_write(fd, offset, data)
        super().write(fd, data, offset)

    def allocate(self, fd: int, size: int) -> None:
        """Preallocate a file to `size` bytes, or raise ENOSPC if the simulated disk is full."""
        if self._disk.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        super().allocate(fd, size)

    def sync(self, fd: int) -> None:
        """Simulate an fsync: make the file's writes durable, or damage them and raise an injected EIO."""
        if self._simulate_latency:
            self._disk.wait_for_sync()
        if self._disk.failing_syncs:
            self._disk.failing_syncs -= 1
            self._disk.fail_sync(fd)
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._disk.mark_synced(fd)

    def truncate(self, fd: int, size: int) -> None:
        """Truncate a file to `size` and treat all of its writes as durable, as after a sync."""
        if self._simulate_latency:
            self._disk.wait_for_sync()
        os.ftruncate(fd, size)
        self._disk.mark_synced(fd)


class SimHardState(HardStateFile):
    """The file for the Raft term and vote, replaced atomically with simulated latency and failures."""

    def __init__(self, path: Path, disk: SimDisk) -> None:
        """Keep the Raft term and vote at `path`, subject to the latency and faults of `disk`."""
        super().__init__(path)
        self._disk = disk

    def save(self, state: HardState) -> None:
        """Atomically store the Raft term and vote, taking the virtual time of two syncs.

        Raises StorageFullError or StorageError if a disk fault has been injected.
        """
        self._disk.wait_for_sync()
        if self._disk.full:
            raise StorageFullError(f"writing {self.path}: no space left on device")
        if self._disk.failing_syncs:
            self._disk.failing_syncs -= 1
            raise StorageError(f"writing {self.path}: input/output error")
        super().save(state)
        self._disk.wait_for_sync()


class SimQueue(SimInbox):
    """A simulated queue with the `SimpleQueue` methods that the log writer uses."""

    def get_nowait(self) -> Any:
        """Return the next item, or raise `queue.Empty`."""
        return self.get(0)


class SimLogWriter(LogWriter):
    """The real Raft log writer, running in a simulation task instead of a thread."""

    def __init__(self, store: SimStore, *args: Any) -> None:
        """Create a Raft log writer whose queue waits in virtual time. `args` go to `LogWriter`."""
        super().__init__(*args)
        self._sim_store = store
        self._queue = SimQueue(store.disk.scheduler)  # type: ignore[assignment]
        self._stopped = SimEvent(store.disk.scheduler)

    def submit(self, work: Append | StoreChunk) -> None:
        """Queue a Raft log append or snapshot chunk, also passing appended entries to any trace recorder."""
        if isinstance(work, Append) and self._sim_store.recorder is not None:
            self._sim_store.recorder.record_append(self._sim_store.directory.name, work.entries)
        super().submit(work)

    def start(self) -> None:
        """Start writing queued Raft log requests in a simulation task that belongs to the store's owner."""
        self._sim_store.disk.scheduler.spawn(self._run_until_stopped, owner=self._sim_store.owner)

    def stop(self, timeout_s: float = 30.0) -> None:
        """Let the Raft log writer finish its queue and exit. Raises StorageError after the virtual timeout."""
        self._queue.put(_make_stop_request())
        if not self._stopped.wait(timeout_s):
            raise StorageError(f"the log writer did not finish within {timeout_s:g} s: the device does not answer")

    def _wait_for[T](self, result: Future[T], timeout_s: float) -> T:
        """Wait in virtual time, because a real wait would stop the writer's task too."""
        finished = SimEvent(self._sim_store.disk.scheduler)
        result.add_done_callback(lambda _: finished.set())
        finished.wait(timeout_s)
        return result.result(0)

    def _run_until_stopped(self) -> None:
        """Write queued Raft log requests until told to stop, then signal that the writer has finished."""
        self._run()
        self._stopped.set()


def _make_stop_request() -> Any:
    """Return the sentinel that stops the log writer."""
    from flurm.storage import writer

    return writer._Stop()


class SimRLock:
    """A reentrant lock for simulation tasks, used in place of an `RLock`."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create an unlocked reentrant lock whose waiters block in the virtual time of `scheduler`."""
        self._scheduler = scheduler
        self._owner: Task | None = None
        self._depth = 0
        self._waiters: list[Task] = []

    def __enter__(self) -> None:
        """Acquire the lock, suspending the current simulation task while another one holds it."""
        self.acquire()

    def __exit__(self, *_exc: object) -> None:
        """Release one level of the lock."""
        self.release()

    def acquire(self, timeout: float | None = None) -> bool:
        """Acquire the lock, or return False if another task still holds it after `timeout` virtual seconds."""
        current_task = self._scheduler.running
        if not self._scheduler.wait_for(lambda: self._owner in (None, current_task), timeout, self._waiters):
            return False
        self._owner = current_task
        self._depth += 1
        return True

    def release(self) -> None:
        """Release one level of the lock, and wake the waiting simulation tasks once it is free."""
        self._depth -= 1
        if not self._depth:
            self._owner = None
            for task in self._waiters:
                self._scheduler.wake(task)


class SimStore(Store):
    """A controller's state directory, with its Raft log and snapshots, on a simulated disk.

    `owner` is the simulated actor system to which the log writer's task belongs.
    """

    def __init__(
        self, directory: Path, disk: SimDisk, recorder: JobTraceRecorder | None = None, rejoin_as: str | None = None
    ) -> None:
        """Open a controller's state directory on a simulated disk. `recorder` traces Raft log appends."""
        self.disk = disk
        self.recorder = recorder
        self.owner: Any = None
        device, blob_device = SimDevice(disk, simulate_latency=True), SimDevice(disk, simulate_latency=False)
        super().__init__(directory, SEGMENT_BYTES, device, blob_device, rejoin_as=rejoin_as)
        self.writer_lock = SimRLock(disk.scheduler)  # type: ignore[assignment]
        self.hard_state = SimHardState(directory / "raft" / "hard_state", disk)

    def writer(self, notify: EventCallback, refused_epoch: int = -1) -> LogWriter:
        """Return an unstarted Raft log writer that runs as a simulation task and reports to `notify`.

        It refuses appends whose `epoch` number is at most `refused_epoch`.
        """
        return SimLogWriter(
            self, self.segments, self.hard_state, notify, self._incoming, self.blobs.sync, refused_epoch, self.hints
        )

    def take_snapshot(
        self,
        index: int,
        term: int,
        chunks: Iterable[bytes],
        writer: LogWriter | None,
        configuration: Configuration | bytes | None = None,
    ) -> None:
        """Write the Raft snapshot for entry `index` from `chunks`, with simulated disk latency.

        Raises StorageFullError if the simulated disk is full.
        """
        self._wait_for_disk()
        super().take_snapshot(index, term, self._delay_chunks(chunks), writer, configuration)

    def replace_snapshots(self, index: int, term: int, content: bytes, configuration: Configuration | None) -> None:
        """Replace the snapshots of a diverged state, with simulated disk latency. Raises StorageFullError."""
        self._wait_for_disk()
        super().replace_snapshots(index, term, content, configuration)

    def _wait_for_disk(self) -> None:
        """Wait for the duration of one sync, and raise StorageFullError if there is no room for a snapshot."""
        self.disk.wait_for_sync()
        if self.disk.full:
            raise StorageFullError("writing a snapshot: no space left on device")

    def _delay_chunks(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        """Yield snapshot chunks, waiting for the duration of one sync before each."""
        for chunk in chunks:
            self.disk.wait_for_sync()
            yield chunk
