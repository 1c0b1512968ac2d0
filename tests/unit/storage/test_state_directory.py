"""Tests of the state directory: lock, hard state, snapshots, and opening after damage."""

import fcntl
import os
import random
import socket
import struct
from types import SimpleNamespace

import google_crc32c
import pytest

from flurm.raft.records import Configuration, HardState
from flurm.storage.errors import CorruptLogError, StateDirLockedError
from flurm.storage.hard_state import HardStateFile
from flurm.storage.layout import Store
from flurm.storage.lock import StateDirLock
from flurm.storage.snapshots import Compression, Snapshot, SnapshotStore
from tests.support.storage.builders import entries


def test_lock_error_names_holder(tmp_path):
    with StateDirLock(tmp_path):
        with pytest.raises(StateDirLockedError) as caught:
            StateDirLock(tmp_path).acquire()
        assert (caught.value.pid, caught.value.host) == (os.getpid(), socket.gethostname())
        assert str(os.getpid()) in str(caught.value) and socket.gethostname() in str(caught.value)
    with StateDirLock(tmp_path):
        pass


def test_world_readable_lock_is_replaced_so_readers_cannot_block(tmp_path):
    path = tmp_path / "lock"
    path.touch(0o644)
    with path.open() as reader:
        fcntl.flock(reader, fcntl.LOCK_EX)
        with StateDirLock(tmp_path):
            assert path.stat().st_mode & 0o777 == 0o600
            with pytest.raises(StateDirLockedError):
                StateDirLock(tmp_path).acquire()
    assert [item.name for item in tmp_path.iterdir()] == ["lock"]


def test_lock_is_mutually_exclusive_with_first_release(tmp_path):
    path = tmp_path / "lock"
    path.touch(0o644)
    with path.open("r+") as old_release:
        fcntl.flock(old_release, fcntl.LOCK_EX)
        with pytest.raises(StateDirLockedError):
            StateDirLock(tmp_path).acquire()
    with StateDirLock(tmp_path), path.open("r+") as old_release, pytest.raises(BlockingIOError):
        fcntl.flock(old_release, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_hard_state_loads_last_saved_value(tmp_path):
    file = HardStateFile(tmp_path / "hard_state")
    assert file.load() == HardState()
    file.save(HardState(3, "a"))
    file.save(HardState(4, None))
    assert HardStateFile(tmp_path / "hard_state").load() == HardState(4, None)


def test_damaged_hard_state_is_not_treated_as_empty(tmp_path):
    file = HardStateFile(tmp_path / "hard_state")
    file.save(HardState(3, "a"))
    original = file.path.read_bytes()
    for damaged in (b"", original[:-1], original[:5] + b"\xff" + original[6:]):
        file.path.write_bytes(damaged)
        with pytest.raises(CorruptLogError):
            file.load()


@pytest.mark.parametrize("compression", list(Compression))
def test_snapshot_round_trips_and_only_two_are_kept(tmp_path, compression):
    snapshots = SnapshotStore(tmp_path)
    for index in (10, 20, 30):
        snapshots.write(index, 2, [b"state ", b"at ", b"%d" % index], compression=compression)
    newest = SnapshotStore(tmp_path).newest()
    assert (newest.snapshot.index, newest.snapshot.term, newest.snapshot.content) == (30, 2, b"state at 30")
    assert newest.damaged == ()
    assert snapshots.oldest_index() == 20


def test_snapshot_damaged_at_any_byte_is_skipped_and_reported(tmp_path):
    snapshots = SnapshotStore(tmp_path)
    snapshots.write(10, 1, [b"old"])
    path = snapshots.write(20, 1, [b"new"], compression=Compression.NONE)
    original = path.read_bytes()
    for position in range(len(original)):
        path.write_bytes(original[:position] + bytes([original[position] ^ 1]) + original[position + 1 :])
        newest = snapshots.newest()
        assert newest.snapshot.content == b"old"
        assert [damaged.path for damaged in newest.damaged] == [path]


CLUSTER = Configuration(voters=("a", "b", "c"), addresses={"a": "10.0.0.1:6816"})


@pytest.mark.parametrize("configuration", [CLUSTER, CLUSTER.encode()])
def test_snapshot_records_raft_membership(tmp_path, configuration):
    snapshots = SnapshotStore(tmp_path)
    path = snapshots.write(10, 1, [b"state"], configuration)
    assert snapshots.newest().snapshot.configuration == CLUSTER
    info = snapshots.newest_info().snapshot
    assert (info.index, info.term, info.configuration, info.size) == (10, 1, CLUSTER, path.stat().st_size)


def test_a_snapshot_without_a_configuration_is_still_read(tmp_path):
    header = struct.pack("<8sIQQB", b"FLURMSNP", 1, 10, 3, 0)
    content = b"the state"
    footer = struct.pack("<QI", len(content), google_crc32c.value(content))
    snapshots = SnapshotStore(tmp_path)
    snapshots.path(10).write_bytes(header + struct.pack("<I", google_crc32c.value(header)) + content + footer)
    assert snapshots.newest().snapshot == Snapshot(10, 3, b"the state", None)


@pytest.mark.parametrize("compression", list(Compression))
def test_snapshot_larger_than_read_buffer_round_trips(tmp_path, compression):
    rng = random.Random(5)
    chunks = [rng.randbytes(700_000) for _ in range(5)]
    snapshots = SnapshotStore(tmp_path)
    snapshots.write(1, 1, iter(chunks), compression=compression)
    assert snapshots.newest().snapshot.content == b"".join(chunks)


def test_interrupted_snapshot_leaves_no_file(tmp_path):
    def failing_chunks():
        yield b"half"
        raise RuntimeError("the writer died")

    snapshots = SnapshotStore(tmp_path)
    with pytest.raises(RuntimeError):
        snapshots.write(10, 1, failing_chunks())
    assert snapshots.newest().snapshot is None
    assert list(tmp_path.iterdir()) == []


def write_store(directory, snapshots, upto):
    """Write a compacted state directory with entries up to `upto` and snapshots at the given indexes."""
    store = Store(directory, segment_bytes=300)
    writer = store.writer(lambda event: None)
    writer.start()
    for log_entry in entries(1, upto, size=100):
        store.segments.append([log_entry])
    for index in snapshots:
        store.take_snapshot(index, 1, [b"%d" % index], writer)
    store.hard_state.save(HardState(1, "a"))
    writer.stop()
    store.close()


def test_opening_gives_the_snapshot_and_the_entries_after_it(tmp_path):
    write_store(tmp_path, [4, 8], upto=11)
    store = Store(tmp_path)
    recovered = store.recovery_event()
    assert store.snapshots.newest().snapshot.content == b"8"
    assert recovered.hard_state == HardState(1, "a")
    assert (recovered.snapshot_index, recovered.snapshot_term) == (8, 1)
    assert recovered.entries == tuple(entries(9, 11, size=100))
    assert store.segments.first_index == 5
    store.close()


def test_missing_hard_state_is_detected_from_log_term(tmp_path):
    write_store(tmp_path, [], upto=3)
    (tmp_path / "raft" / "hard_state").unlink()
    store = Store(tmp_path)
    with pytest.raises(CorruptLogError, match="expected term 1 or later, found 0"):
        store.recovery_event()
    store.close()


def test_damaged_snapshot_falls_back_to_previous_one_and_longer_log(tmp_path):
    write_store(tmp_path, [4, 8], upto=11)
    newest = max((tmp_path / "snapshots").iterdir())
    newest.write_bytes(newest.read_bytes()[:-1])
    store = Store(tmp_path)
    assert store.snapshot.index == 4
    assert store.recovery_event().entries == tuple(entries(5, 11, size=100))
    assert newest.with_suffix(".damaged").exists() and not newest.exists()
    store.snapshots.write(10, 1, [b"10"])
    assert store.snapshots.oldest_index() == 4
    store.close()


def test_open_fails_and_releases_lock_if_no_snapshot_reaches_log(tmp_path):
    write_store(tmp_path, [4, 8], upto=11)
    for path in (tmp_path / "snapshots").iterdir():
        path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(
        CorruptLogError, match=r"expected entry 1, but .* starts at entry 5\b.*snapshot-0+8.snap is damaged"
    ):
        Store(tmp_path)
    with StateDirLock(tmp_path):
        pass


def test_snapshot_newer_than_log_resets_log(tmp_path):
    write_store(tmp_path, [], upto=5)
    SnapshotStore(tmp_path / "snapshots").write(50, 3, [b"from the leader"], CLUSTER)
    HardStateFile(tmp_path / "raft" / "hard_state").save(HardState(3, None))
    store = Store(tmp_path)
    assert (store.segments.base, store.recovery_event().entries) == ((50, 3), ())
    assert store.recovery_event().configuration == CLUSTER
    store.close()


def test_log_that_conflicts_with_snapshot_is_reset(tmp_path):
    write_store(tmp_path, [], upto=9)
    SnapshotStore(tmp_path / "snapshots").write(5, 3, [b"from the leader"])
    HardStateFile(tmp_path / "raft" / "hard_state").save(HardState(3, None))
    store = Store(tmp_path)
    assert (store.segments.base, store.recovery_event().entries) == ((5, 3), ())
    store.close()


def test_blobs_are_synced_before_log_is_compacted(tmp_path):
    steps = []
    store = Store(tmp_path)
    store.blobs.sync = lambda: steps.append("sync blobs")
    store.snapshots.write = lambda *_: steps.append("write snapshot")
    store.take_snapshot(1, 1, [b""], SimpleNamespace(compact=lambda upto: steps.append("compact log")))
    assert steps == ["sync blobs", "write snapshot", "compact log"]
    store.close()
