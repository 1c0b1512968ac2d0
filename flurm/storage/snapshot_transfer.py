"""Transfers snapshot files between members, unchanged and in chunks.

`SnapshotReader` keeps a file open while it is being sent, so the transfer can finish even if newer snapshots replace
it.

`SnapshotReceiver` syncs each chunk before acknowledging it. Chunks accumulate in `incoming-<index>-<term>.part`, which
survives a restart. All but its last MiB is then known to be durable, because at most that much is written between
syncs. After the last chunk, the file is verified and installed.
"""

import os
import threading
from collections import OrderedDict
from pathlib import Path

import msgspec

from flurm.raft.effects import StoreChunk
from flurm.raft.events import ChunkFailed, ChunkStored
from flurm.storage.errors import CorruptSnapshotError, StorageError, from_os_error
from flurm.storage.files import Device
from flurm.storage.snapshots import SnapshotInfo, SnapshotStore
from flurm.util.disk_sync import sync_directory

MAX_UNSYNCED_BYTES = 1024 * 1024
_MAX_OPEN_SNAPSHOTS = 4
_NAME = "incoming-{:020d}-{:020d}.part"


class _OpenSnapshot(msgspec.Struct, frozen=True):
    """A snapshot file held open so that it can still be sent to a Raft peer after it is deleted."""

    info: SnapshotInfo
    fd: int


class SnapshotChunk(msgspec.Struct, frozen=True):
    """Bytes of a snapshot file starting at `offset`. `done` marks the last chunk."""

    snapshot: SnapshotInfo
    offset: int
    data: bytes
    done: bool


class SnapshotReader:
    """A thread-safe source of snapshot chunks for several concurrent receivers."""

    def __init__(self, snapshots: SnapshotStore) -> None:
        """Serve the files of `snapshots` to Raft peers, opening each on first use."""
        self._snapshots = snapshots
        self._open: OrderedDict[int, _OpenSnapshot] = OrderedDict()
        self._lock = threading.Lock()

    def read(self, index: int, offset: int, size: int) -> SnapshotChunk:
        """Read up to `size` bytes of snapshot `index`, starting at `offset`.

        If `offset` is 0 or that snapshot is not open, return the start of the newest one. Raises StorageError, also if
        there is no snapshot.
        """
        with self._lock:
            opened = self._open.get(index) if offset > 0 else None
            if opened is None or offset > opened.info.size:
                opened, offset = self._open_newest(), 0
            self._open.move_to_end(opened.info.index)
            try:
                data = os.pread(opened.fd, size, offset)
            except OSError as error:
                raise from_os_error("reading", opened.info.path, error) from error
            return SnapshotChunk(opened.info, offset, data, done=offset + len(data) >= opened.info.size)

    def close(self) -> None:
        """Close all open snapshot files."""
        with self._lock:
            while self._open:
                os.close(self._open.popitem()[1].fd)

    def _open_newest(self) -> _OpenSnapshot:
        """Open the newest intact snapshot. It is verified first, or a corrupt one would be resent forever."""
        paths = self._snapshots.paths()
        last = max(self._open, default=-1)
        if paths and self._snapshots.path(last) == paths[-1]:
            return self._open[last]
        info = self._snapshots.newest_info().snapshot
        if info is None:
            raise StorageError(f"there is no snapshot in {self._snapshots.directory} to send")
        if info.index not in self._open:
            try:
                self._open[info.index] = _OpenSnapshot(info, os.open(info.path, os.O_RDONLY | os.O_CLOEXEC))
            except FileNotFoundError:
                return self._open_newest()
            except OSError as error:
                raise from_os_error("opening", info.path, error) from error
            while len(self._open) > _MAX_OPEN_SNAPSHOTS:
                os.close(self._open.popitem(last=False)[1].fd)
        return self._open[info.index]


type ChunkResult = ChunkStored | ChunkFailed | SnapshotInfo
"""The result of storing a chunk. A SnapshotInfo means that the snapshot is complete and installed."""


class SnapshotReceiver:
    """A single-threaded receiver of one snapshot at a time. A chunk of another snapshot restarts it."""

    def __init__(self, snapshots: SnapshotStore, device: Device | None = None) -> None:
        """Prepare to receive the Raft leader's snapshots into `snapshots`, writing them through `device`."""
        self._snapshots = snapshots
        self._device = device or Device()
        self._receiving: tuple[int, int] | None = None
        self._fd = -1
        self._end = 0
        self._installed: tuple[int, int] | None = None

    def store(self, chunk: StoreChunk) -> ChunkResult | None:
        """Durably store a chunk and return the result, or None if its snapshot is already installed.

        Never raises. A `ChunkFailed` result gives the offset from which to resend.
        """
        if self._installed == (chunk.index, chunk.term):
            return None
        try:
            self._open(chunk)
            if chunk.offset > self._end:
                return ChunkFailed(
                    chunk.index, self._end, f"the snapshot chunks before byte {chunk.offset} are missing"
                )
            self._write(chunk.data[self._end - chunk.offset :])
            return self._install(chunk) if chunk.done else ChunkStored(chunk.index, self._end)
        except CorruptSnapshotError as error:
            self._discard()
            return ChunkFailed(chunk.index, 0, str(error))
        except OSError as error:
            problem = from_os_error("storing a snapshot in", self._snapshots.directory, error)
            return ChunkFailed(chunk.index, self._end, str(problem))
        except StorageError as error:
            return ChunkFailed(chunk.index, self._end, str(error))

    def close(self) -> None:
        """Close the partial file, leaving it on disk so that the transfer can resume."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd, self._receiving, self._end = -1, None, 0

    def _open(self, chunk: StoreChunk) -> None:
        """Open the partial file that `chunk` belongs to, truncating it if this is the first chunk."""
        position = (chunk.index, chunk.term)
        if self._receiving != position:
            self.close()
            path = self._path(position)
            for other in self._snapshots.directory.glob("incoming-*.part"):
                if other != path:
                    other.unlink()
            self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            self._receiving = position
            self._end = max(0, os.fstat(self._fd).st_size - MAX_UNSYNCED_BYTES)
            sync_directory(self._snapshots.directory)
        if chunk.offset == 0:
            self._end = 0
            self._device.truncate(self._fd, 0)

    def _write(self, data: bytes) -> None:
        """Append `data`, syncing at least every `MAX_UNSYNCED_BYTES`."""
        for start in range(0, len(data), MAX_UNSYNCED_BYTES):
            block = data[start : start + MAX_UNSYNCED_BYTES]
            try:
                self._device.write(self._fd, block, self._end)
                self._device.sync(self._fd)
            except OSError:
                self._truncate_unsynced()
                raise
            self._end += len(block)

    def _truncate_unsynced(self) -> None:
        """Remove the unsynced bytes. Previously synced data remains valid even after a failed sync."""
        try:
            self._device.truncate(self._fd, self._end)
        except OSError:
            self._discard()

    def _install(self, chunk: StoreChunk) -> SnapshotInfo:
        """Verify the completed file and move it into the snapshot store."""
        assert self._receiving is not None
        self._device.truncate(self._fd, self._end)
        path = self._path(self._receiving)
        info = self._snapshots.check(path)
        if (info.index, info.term) != self._receiving:
            problem = f"expected the snapshot with index and term {self._receiving}, found ({info.index}, {info.term})"
            raise CorruptSnapshotError(path, 0, problem, "The leader will send the snapshot again.")
        info = self._snapshots.install(path, chunk.configuration)
        self._installed = self._receiving
        self.close()
        return info

    def _discard(self) -> None:
        """Delete and close the partially received snapshot, so that its transfer starts over."""
        if self._receiving is not None:
            self._path(self._receiving).unlink(missing_ok=True)
        self.close()

    def _path(self, position: tuple[int, int]) -> Path:
        """Return the path of the partial file for the snapshot at this Raft (index, term)."""
        return self._snapshots.directory / _NAME.format(*position)
