"""Builders of log entries, logs and state directories, and fault-injecting disks, for the storage tests."""

import errno
import os
from pathlib import Path

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Entry, EntryKind, HardState
from flurm.storage.files import Device
from flurm.storage.layout import Store
from flurm.storage.segments import SegmentLog


def entry(index, payload=b"payload", term=1, kind=EntryKind.COMMAND):
    return Entry(index, term, kind, payload)


def entries(first, last, size=20, term=1):
    """Return the entries `first` to `last` inclusive, with payloads of `size` bytes."""
    return [entry(index, f"{index}".encode().ljust(size, b"."), term) for index in range(first, last + 1)]


def write_log(directory, *batches, **options):
    """Write a log in the given batches, close it and return the path of its last segment."""
    log = SegmentLog(directory, **options)
    for batch in batches:
        log.append(batch)
    log.close()
    return sorted(directory.glob("log-*.seg"))[-1]


def read_all_entries(log):
    return list(log.read(log.first_index, log.last_index))


class FailingDevice(Device):
    """A disk that fails on demand: after `free_bytes` more bytes, on sync or on truncation."""

    def __init__(self):
        self.free_bytes = None
        self.error = errno.ENOSPC
        self.sync_fails = False
        self.truncate_fails = False

    def write(self, fd, data, offset):
        if self.free_bytes is not None and len(data) > self.free_bytes:
            os.pwrite(fd, data[: self.free_bytes], offset)
            raise OSError(self.error, os.strerror(self.error))
        super().write(fd, data, offset)
        if self.free_bytes is not None:
            self.free_bytes -= len(data)

    def allocate(self, fd, size):
        if self.free_bytes is not None:
            raise OSError(self.error, os.strerror(self.error))
        super().allocate(fd, size)

    def sync(self, fd):
        if self.sync_fails:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        super().sync(fd)

    def truncate(self, fd, size):
        if self.truncate_fails:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        super().truncate(fd, size)


class PowerLossError(Exception):
    """The simulated power failed during a disk operation."""


class LossyDevice(Device):
    """A disk that loses some or all unsynced sectors in a simulated power failure.

    If `ops_until_failure` is set, the power fails after that many operations. If `syncs` is false, the disk only
    pretends to sync.
    """

    SECTOR = 512

    def __init__(self, ops_until_failure=None):
        self.ops_until_failure, self.syncs = ops_until_failure, True
        self._unsynced = []

    def write(self, fd, data, offset):
        fails = self.ops_until_failure == 0
        before = os.pread(fd, len(data), offset).ljust(len(data), b"\0")
        self._unsynced.append((_path_of_fd(fd), offset, before, os.fstat(fd).st_size))
        super().write(fd, data, offset)
        self.count_operation(fails)

    def sync(self, fd):
        self.count_operation()
        if self.syncs:
            self._mark_synced(fd)
            super().sync(fd)

    def truncate(self, fd, size):
        self.count_operation()
        self._mark_synced(fd)
        super().truncate(fd, size)

    def count_operation(self, fails=None):
        """Count one operation, and raise `PowerLossError` if it is due. A write reaches the cache first."""
        if self.ops_until_failure == 0 or fails:
            raise PowerLossError
        if self.ops_until_failure is not None:
            self.ops_until_failure -= 1

    def _mark_synced(self, fd):
        self._unsynced = [write for write in self._unsynced if write[0] != _path_of_fd(fd)]

    def power_cut(self, rng=None):
        """Undo the unsynced writes: all of them or, with `rng`, random sectors and length changes."""
        rng = rng or _WorstCaseRandom()
        self.ops_until_failure = None
        for path, offset, before, size in reversed(self._unsynced):
            if path.exists():
                with path.open("r+b") as file:
                    self._undo_write(file.fileno(), offset, before, size, rng)
        self._unsynced = []

    def _undo_write(self, fd, offset, before, size, rng):
        current_size, stop = os.fstat(fd).st_size, offset + len(before)
        for start in range(offset - offset % self.SECTOR, stop, self.SECTOR):
            if rng.random() < 0.5:
                begin, end = max(start, offset), min(start + self.SECTOR, stop)
                os.pwrite(fd, before[begin - offset : end - offset], begin)
        if rng.random() < 0.5:
            os.ftruncate(fd, rng.randint(min(size, current_size), current_size))


class _WorstCaseRandom:
    """A stand-in for `random.Random` that makes every unsynced write get lost."""

    def random(self):
        return 0.0

    def randint(self, low, high):
        return low


def _path_of_fd(fd):
    return Path(f"/proc/self/fd/{fd}").readlink()


SCRIPTS = [b"#!/bin/sh\necho %d\n" % number for number in range(5)] + [b"#" * 200_000]


def write_state_directory(directory, world, snapshot_at=None):
    """Write the state directory of a controller that applied `world`'s commands in term 3."""
    store = Store(directory)
    store.blobs.put_many(SCRIPTS)
    log = [Entry(index, 3, EntryKind.COMMAND, c.encode(command)) for index, command in enumerate(world.log, 1)]
    store.segments.append(log)
    if snapshot_at is not None:
        snapshot_state = Cluster()
        for command in world.log[:snapshot_at]:
            snapshot_state = apply(snapshot_state, command).cluster
        store.snapshots.write(snapshot_at, 3, [snapshot.dump(snapshot_state)])
    store.hard_state.save(HardState(5, "a"))
    store.close()
    return directory


def flip_byte(path, offset):
    """Invert one byte of a file in place."""
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 0xFF]), offset)
