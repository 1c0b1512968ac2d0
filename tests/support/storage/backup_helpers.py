"""Helpers that `unit/storage/test_backup.py` shares with other test modules."""

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Entry, EntryKind, HardState
from flurm.storage.layout import Store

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
