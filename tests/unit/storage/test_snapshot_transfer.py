"""Tests of transferring snapshots between Raft members."""

import queue
import random

import pytest

from flurm.raft.effects import Append, StoreChunk
from flurm.raft.events import Appended, AppendFailed, ChunkFailed, ChunkStored, FailureKind, SnapshotStored
from flurm.raft.records import Configuration, HardState
from flurm.storage.errors import StorageError
from flurm.storage.layout import Store
from flurm.storage.snapshot_transfer import MAX_UNSYNCED_BYTES
from tests.support.storage.builders import FailingDevice, LossyDevice, entries, read_all_entries

DEADLINE_S = 10
CLUSTER = Configuration(voters=("a", "b", "c"))
STATE = random.Random(7).randbytes(3 * MAX_UNSYNCED_BYTES + 12_345)


class StorageMember:
    """A state directory, its log writer and the events that the writer emits."""

    def __init__(self, directory, device=None):
        self.store = Store(directory, segment_bytes=300, device=device)
        self.events = queue.Queue()
        self.writer = self.store.writer(self.events.put)
        self.writer.start()

    def execute(self, effect):
        """Submit an effect to the writer and return its next event."""
        self.writer.submit(effect)
        return self.events.get(timeout=DEADLINE_S)

    def append(self, first, last, term=1):
        for log_entry in entries(first, last, size=100, term=term):
            self.execute(Append((log_entry,)))

    def snapshot(self, index, term=1, state=STATE, configuration=CLUSTER):
        self.store.take_snapshot(index, term, [state], self.writer, configuration)

    def close(self):
        self.writer.stop()
        self.store.close()


@pytest.fixture
def members(tmp_path):
    """Yield a function that opens a member's directory by name. All are closed afterwards."""
    opened = []

    def open_member(name, device=None):
        opened.append(StorageMember(tmp_path / name, device))
        return opened[-1]

    yield open_member
    for member in opened:
        member.close()


def snapshot_chunks(leader, index=0, offset=0, size=MAX_UNSYNCED_BYTES):
    """Yield the chunks of a transfer as the effects that the receiver's Raft server would return."""
    done = False
    while not done:
        chunk = leader.store.read_chunk(index, offset, size)
        info = chunk.snapshot
        yield StoreChunk(info.index, info.term, info.configuration or CLUSTER, chunk.offset, chunk.data, chunk.done)
        index, offset, done = info.index, chunk.offset + len(chunk.data), chunk.done


def test_snapshot_arrives_in_chunks_and_log_restarts_after_it(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50, term=3)
    follower.append(1, 5)
    *responses, last = [follower.execute(chunk) for chunk in snapshot_chunks(leader)]
    assert [response.offset for response in responses] == [
        MAX_UNSYNCED_BYTES,
        2 * MAX_UNSYNCED_BYTES,
        3 * MAX_UNSYNCED_BYTES,
    ]
    assert all(isinstance(response, ChunkStored) for response in responses)
    assert last == SnapshotStored(50, 3, CLUSTER)
    assert follower.store.segments.base == (50, 3)
    assert follower.execute(Append(tuple(entries(51, 52, term=3)), HardState(3))) == Appended(52, 3, HardState(3))
    follower.close()
    restarted = members("follower")
    recovered = restarted.store.recovery_event()
    assert (recovered.snapshot_index, recovered.snapshot_term, recovered.configuration) == (50, 3, CLUSTER)
    assert recovered.entries == tuple(entries(51, 52, term=3))
    assert restarted.store.snapshots.newest().snapshot.content == STATE


def test_transfer_completes_after_its_snapshot_is_superseded(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(10)
    transfer = snapshot_chunks(leader)
    follower.execute(next(transfer))
    for index in (20, 30, 40):
        leader.snapshot(index, state=b"newer")
    assert not leader.store.snapshots.path(10).exists()
    assert [follower.execute(chunk) for chunk in transfer][-1] == SnapshotStored(10, 1, CLUSTER)
    assert follower.store.snapshots.newest().snapshot.content == STATE
    assert leader.store.read_chunk(10, 0, 1).snapshot.index == 40


def test_request_for_deleted_snapshot_restarts_with_newest(members):
    leader = members("leader")
    with pytest.raises(StorageError, match="no snapshot"):
        leader.store.read_chunk(0, 0, 100)
    leader.snapshot(40)
    chunk = leader.store.read_chunk(10, 500, 100)
    assert (chunk.snapshot.index, chunk.offset, len(chunk.data), chunk.done) == (40, 0, 100, False)


def test_a_damaged_snapshot_is_not_sent(members):
    leader = members("leader")
    leader.snapshot(10, state=b"good")
    leader.snapshot(20)
    newest = leader.store.snapshots.path(20)
    newest.write_bytes(newest.read_bytes()[:-1])
    assert leader.store.read_chunk(0, 0, 100).snapshot.index == 10


def test_transfer_resumes_from_durable_offset_after_restart(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50)
    chunks = list(snapshot_chunks(leader))
    for chunk in chunks[:3]:
        follower.execute(chunk)
    follower.close()
    restarted = members("follower")
    assert restarted.execute(chunks[3]) == ChunkFailed(
        50, 2 * MAX_UNSYNCED_BYTES, f"the snapshot chunks before byte {3 * MAX_UNSYNCED_BYTES} are missing"
    )
    assert [restarted.execute(chunk) for chunk in snapshot_chunks(leader, 50, 2 * MAX_UNSYNCED_BYTES)][
        -1
    ] == SnapshotStored(50, 1, CLUSTER)
    assert restarted.store.snapshots.newest().snapshot.content == STATE


@pytest.mark.parametrize("seed", range(6))
def test_transfer_resumed_after_power_loss_yields_correct_state(members, seed):
    rng, device = random.Random(seed), LossyDevice()
    leader, follower = members("leader"), members("follower", device)
    leader.snapshot(50)
    transfer, synced = snapshot_chunks(leader, size=300_000), rng.randrange(1, 8)
    for number in range(synced + 1):
        device.syncs = number < synced
        follower.execute(next(transfer))
    follower.close()
    device.power_cut(rng)
    restarted = members("follower")
    response, offset = None, (synced + 1) * 300_000
    while not isinstance(response, SnapshotStored):
        for chunk in snapshot_chunks(leader, 50, offset, size=300_000):
            response = restarted.execute(chunk)
            if isinstance(response, ChunkFailed):
                offset = response.offset
                break
    assert restarted.store.snapshots.newest().snapshot.content == STATE


def test_duplicate_and_out_of_order_chunks_are_harmless(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50)
    first, second, third, fourth = snapshot_chunks(leader)
    assert follower.execute(second).offset == 0
    assert follower.execute(first).offset == MAX_UNSYNCED_BYTES
    assert follower.execute(second) == follower.execute(second) == ChunkStored(50, 2 * MAX_UNSYNCED_BYTES)
    assert follower.execute(fourth).offset == 2 * MAX_UNSYNCED_BYTES
    follower.execute(third)
    assert follower.execute(fourth) == SnapshotStored(50, 1, CLUSTER)
    follower.writer.submit(fourth)
    assert follower.execute(Append(tuple(entries(51, 51)))) == Appended(51, 1)
    assert read_all_entries(follower.store.segments) == entries(51, 51)


def test_corrupt_chunk_fails_final_checksum_and_restarts_transfer(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50)
    first, *rest = snapshot_chunks(leader)
    corrupt = StoreChunk(50, 1, CLUSTER, 0, first.data[:-1] + bytes([first.data[-1] ^ 1]), False)
    response = [follower.execute(chunk) for chunk in (corrupt, *rest)][-1]
    assert (type(response), response.offset) == (ChunkFailed, 0) and "CRC" in response.detail
    assert follower.store.snapshots.newest().snapshot is None
    assert [follower.execute(chunk) for chunk in (first, *rest)][-1] == SnapshotStored(50, 1, CLUSTER)


def test_snapshot_with_unexpected_index_is_not_installed(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50, state=b"small")
    (chunk,) = snapshot_chunks(leader)
    response = follower.execute(StoreChunk(60, 1, CLUSTER, 0, chunk.data, True))
    assert response.offset == 0 and "(50, 1)" in response.detail
    assert follower.store.snapshots.paths() == []


def test_snapshot_without_configuration_gets_leaders_configuration(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50, configuration=None)
    assert [follower.execute(chunk) for chunk in snapshot_chunks(leader)][-1] == SnapshotStored(50, 1, CLUSTER)
    newest = follower.store.snapshots.newest().snapshot
    assert (newest.content, newest.configuration) == (STATE, CLUSTER)
    assert list(follower.store.snapshots.directory.glob("*.part")) == []


def test_entries_after_matching_snapshot_are_kept(members):
    """They may already have been acknowledged."""
    leader, follower = members("leader"), members("follower")
    leader.snapshot(5, state=b"small")
    follower.append(1, 9)
    (chunk,) = snapshot_chunks(leader)
    assert follower.execute(chunk) == SnapshotStored(5, 1, CLUSTER)
    assert list(follower.store.segments.read(6, 9)) == entries(6, 9, size=100)


def test_entries_conflicting_with_snapshot_are_discarded(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(5, term=2, state=b"small")
    follower.append(1, 9)
    (chunk,) = snapshot_chunks(leader)
    assert follower.execute(chunk) == SnapshotStored(5, 2, CLUSTER)
    assert (follower.store.segments.base, follower.store.segments.last_index) == ((5, 2), 5)


def test_blobs_are_synced_before_log_is_discarded(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50, state=b"small")
    follower.append(1, 9)
    seen = []
    follower.writer._sync_blobs = lambda: seen.append(follower.store.segments.last_index)
    (chunk,) = snapshot_chunks(leader)
    follower.execute(chunk)
    assert seen == [9]


def test_failed_log_reset_blocks_writes_until_reopen(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50, state=b"small")
    follower.append(1, 9)

    def fail_sync():
        raise StorageError("no")

    follower.writer._sync_blobs = fail_sync
    (chunk,) = snapshot_chunks(leader)
    assert follower.execute(chunk).kind is FailureKind.POISONED
    response = follower.execute(Append(tuple(entries(10, 10)), epoch=1))
    assert isinstance(response, AppendFailed) and response.kind is FailureKind.POISONED
    follower.writer.stop()
    follower.store.reopen()
    assert follower.store.segments.base == (50, 1)


def test_chunk_fails_on_full_disk_and_succeeds_after_space_is_freed(members):
    device = FailingDevice()
    leader, follower = members("leader"), members("follower", device)
    leader.snapshot(50)
    first, second, *rest = snapshot_chunks(leader)
    follower.execute(first)
    device.free_bytes = 1000
    response = follower.execute(second)
    assert (type(response), response.offset) == (ChunkFailed, MAX_UNSYNCED_BYTES) and "No space" in response.detail
    device.free_bytes = None
    assert [follower.execute(chunk) for chunk in (second, *rest)][-1] == SnapshotStored(50, 1, CLUSTER)


def test_chunks_and_appends_execute_in_submission_order(members):
    leader, follower = members("leader"), members("follower")
    leader.snapshot(50)
    for chunk in list(snapshot_chunks(leader))[:2]:
        follower.writer.submit(chunk)
    follower.writer.submit(Append(tuple(entries(1, 1))))
    events = [follower.events.get(timeout=DEADLINE_S) for _ in range(3)]
    assert events == [ChunkStored(50, MAX_UNSYNCED_BYTES), ChunkStored(50, 2 * MAX_UNSYNCED_BYTES), Appended(1, 1)]
