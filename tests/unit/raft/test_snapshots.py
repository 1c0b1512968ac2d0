"""Tests for log compaction and for sending snapshots to members that have fallen behind."""

from collections import deque

import pytest

from flurm.raft.effects import Append, Restore, Send, SendChunk, StoreChunk, TakeSnapshot
from flurm.raft.events import (
    Appended,
    ChangeMembership,
    ChunkFailed,
    ChunkStored,
    Received,
    Recovered,
    SnapshotStored,
    Tick,
)
from flurm.raft.limits import Limits
from flurm.raft.messages import AppendEntries, InstallSnapshot, SnapshotReply
from flurm.raft.records import Configuration, Entry, EntryKind, HardState
from flurm.raft.server import RaftServer
from tests.support.raft.cluster import RaftCluster

THREE_VOTERS = Configuration(("a", "b", "c"))
NO_RETAINED_ENTRIES = Limits(kept_entries=0)


def make_entry(index, term):
    return Entry(index, term, EntryKind.COMMAND, b"x")


def cluster_with_c_behind():
    """Build a cluster in which `c` has missed five entries that leader `a` has since compacted."""
    cluster = RaftCluster("abc", limits=NO_RETAINED_ENTRIES)
    cluster.elect("a")
    cluster.isolated = {"c"}
    cluster.propose("a", *(b"%d" % number for number in range(5)))
    cluster.run(300)
    cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated = set()
    return cluster


def make_follower(*entries, term=2):
    server = RaftServer("a", THREE_VOTERS)
    server.handle(Recovered(HardState(term), entries=entries))
    server.handle(Tick(1_000))
    return server


def chunk_received(offset, data, done=False, sender="b", index=5, term=2):
    return Received(InstallSnapshot(sender, 2, index, 2, THREE_VOTERS, offset, data, done))


def sent_messages(effects):
    return [effect.message for effect in effects if isinstance(effect, Send)]


def stored_chunks(effects):
    return [(effect.offset, effect.data, effect.done) for effect in effects if isinstance(effect, StoreChunk)]


def test_member_behind_compaction_gets_snapshot_chunks_then_log():
    cluster = cluster_with_c_behind()
    cluster.propose("a", b"after")
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == [b"0", b"1", b"2", b"3", b"4", b"after"]
    assert [chunk.offset for chunk in cluster.effects_of("a", SendChunk)] == [0, 4, 8]
    assert [restore.index for restore in cluster.effects_of("c", Restore)] == [6]


def test_member_with_full_window_gets_snapshot_on_return():
    cluster = RaftCluster("abc", limits=Limits(kept_entries=0, window_messages=1))
    cluster.elect("a")
    cluster.isolated = {"c"}
    for number in range(5):
        cluster.propose("a", b"%d" % number)
        cluster.run(300)
    cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated = set()
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == [b"0", b"1", b"2", b"3", b"4"]
    assert cluster.effects_of("c", Restore)


def test_slightly_behind_member_gets_retained_entries():
    cluster = RaftCluster("abc", limits=Limits(kept_entries=3))
    cluster.elect("a")
    cluster.propose("a", *(b"%d" % number for number in range(5)))
    cluster.run(100)
    cluster.isolated = {"c"}
    cluster.propose("a", b"x", b"y")
    cluster.run(300)
    cluster.dispatch("a", cluster.snapshot("a"))
    assert cluster["a"].log.base_index == 5
    cluster.isolated = set()
    cluster.run(300)
    assert cluster.hosts["c"].commands[-2:] == [b"x", b"y"] and cluster.effects_of("a", SendChunk) == []


def test_heartbeats_continue_during_snapshot_transfer():
    cluster = cluster_with_c_behind()
    cluster.hosts["c"].stall_storage()
    cluster.run(2_000)
    assert cluster["c"].leader == "a" and cluster["c"].term == 1 and cluster.leaders == ["a"]
    cluster.resume_storage("c")
    cluster.run(2_000)
    assert cluster.hosts["c"].commands[-1] == b"4"


def test_lost_chunk_is_resent():
    cluster = cluster_with_c_behind()
    for _ in range(30):
        cluster.run(20)
        cluster.in_flight = [sent for sent in cluster.in_flight if not isinstance(sent.message, InstallSnapshot)]
        cluster.isolated = {"c"} if cluster.effects_of("a", SendChunk) and not cluster.isolated else set()
    cluster.isolated = set()
    cluster.run(2_000)
    assert cluster.hosts["c"].commands[-1] == b"4"


def test_transfer_resumes_at_stored_offset():
    server = make_follower()
    assert stored_chunks(server.handle(chunk_received(0, b"1234"))) == [(0, b"1234", False)]
    assert sent_messages(server.handle(ChunkStored(5, 4))) == [SnapshotReply("a", 2, 5, 4)]
    assert sent_messages(server.handle(chunk_received(0, b"1234"))) == [SnapshotReply("a", 2, 5, 4)], (
        "a repeated chunk must be acknowledged again"
    )
    assert stored_chunks(server.handle(chunk_received(4, b"56", done=True))) == [(4, b"56", True)]


def test_different_snapshot_restarts_transfer():
    server = make_follower()
    server.handle(chunk_received(0, b"1234"))
    server.handle(ChunkStored(5, 4))
    assert sent_messages(server.handle(chunk_received(4, b"5678", index=9))) == [SnapshotReply("a", 2, 9, 0)]
    assert stored_chunks(server.handle(chunk_received(0, b"1234", index=9))) == [(0, b"1234", False)]


def test_one_chunk_is_stored_at_a_time():
    server = make_follower()
    server.handle(chunk_received(0, b"1234"))
    assert stored_chunks(server.handle(chunk_received(0, b"1234"))) == []


def test_chunk_that_failed_to_store_is_accepted_again():
    server = make_follower()
    server.handle(chunk_received(0, b"1234"))
    assert server.handle(ChunkFailed(5, 0, "no space")) == ()
    assert stored_chunks(server.handle(chunk_received(0, b"1234"))) == [(0, b"1234", False)]


def test_the_snapshot_replaces_the_log_the_configuration_and_the_state():
    server = make_follower(make_entry(1, 1), make_entry(2, 1))
    server.handle(chunk_received(0, b"1234", done=True))
    larger = Configuration(("a", "b", "c", "d"))
    effects = server.handle(SnapshotStored(5, 2, larger))
    assert Restore(5) in effects and SnapshotReply("a", 2, 5, 0, done=True) in sent_messages(effects)
    assert (server.log.base_index, server.log.last_index, server.commit_index, server.durable_index) == (5, 5, 5, 5)
    assert server.configuration == larger
    effects = server.handle(Received(AppendEntries("b", 2, 5, 2, (make_entry(6, 2),))))
    assert Append((make_entry(6, 2),)) in effects


def test_log_is_frozen_while_snapshot_is_installed():
    server = make_follower(make_entry(1, 1))
    server.handle(chunk_received(0, b"1234", done=True))
    effects = server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2),))))
    assert [effect for effect in effects if isinstance(effect, Append)] == []
    server.handle(Tick(9_000))
    assert server.ballot is None, "the server must not start an election"


def test_snapshot_already_covered_by_log_is_skipped():
    server = make_follower(make_entry(1, 1), make_entry(2, 2))
    effects = server.handle(chunk_received(0, b"1234", index=2))
    assert stored_chunks(effects) == [] and SnapshotReply("a", 2, 2, 0, done=True) in sent_messages(effects)
    assert server.commit_index == 2


def test_single_member_drops_committed_entries_and_snapshots_on_join():
    cluster = RaftCluster("a", others="b")
    cluster.elect("a")
    cluster.propose("a", b"x", b"y")
    assert cluster["a"].log.base_index == 3
    cluster.dispatch("a", ChangeMembership(("a", "b")))
    cluster.run(1_000)
    assert [effect.index for effect in cluster.effects_of("a", TakeSnapshot)] == [3]
    assert cluster.hosts["b"].commands == [b"x", b"y"] and cluster["b"].voters == {"a", "b"}


def test_restart_recovers_from_snapshot_and_log():
    cluster = cluster_with_c_behind()
    cluster.run(1_000)
    cluster.propose("a", b"after")
    cluster.run(100)
    cluster.restart("c")
    assert (cluster["c"].commit_index, cluster["c"].log.last_index) == (6, 7)
    cluster.run(200)
    assert cluster["c"].commit_index == 7


def test_member_gets_snapshot_if_lost_entries_were_compacted():
    """Found by simulation: heartbeats could not refer to the missing entries, so none was ever rejected."""
    cluster = RaftCluster("abc", limits=Limits(kept_entries=0, window_messages=2))
    cluster.elect("a")
    cluster.isolated = {"c"}
    cluster.propose("a", *(b"%d" % number for number in range(5)))
    cluster.in_flight = [sent for sent in cluster.in_flight if sent.to != "c"]
    cluster.deliver()
    cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated = set()
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == cluster.hosts["a"].commands


def test_entries_after_in_flight_snapshot_are_not_compacted():
    """Found by simulation: after each slow transfer the member already needed the next snapshot."""
    cluster = cluster_with_c_behind()
    cluster.hosts["c"].stall_storage()
    cluster.run(100)
    cluster.propose("a", b"x", b"y")
    cluster.run(50)
    cluster.dispatch("a", cluster.snapshot("a"))
    assert cluster["a"].log.base_index <= cluster["a"].progress["c"].snapshot.index
    cluster.resume_storage("c")
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == cluster.hosts["a"].commands


def test_snapshot_is_installed_only_after_term_is_durable():
    server = make_follower(term=1)
    assert stored_chunks(server.handle(chunk_received(0, b"all", done=True))) == []
    server.handle(Appended(0, 0, HardState(2)))
    assert stored_chunks(server.handle(chunk_received(0, b"all", done=True))) == [(0, b"all", True)]


@pytest.mark.parametrize("chunk_ms", [400, 1_000])
def test_slow_link_is_not_flooded_with_duplicate_chunks(chunk_ms):
    cluster = RaftCluster("abc", limits=NO_RETAINED_ENTRIES)
    cluster.elect("a")
    cluster.isolated = {"c"}
    cluster.propose("a", *[b"xxx"] * 10)
    cluster.run(300)
    cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated, link, deliver = set(), deque(), cluster.deliver_one
    cluster.deliver_one = lambda sent: (link.append if isinstance(sent.message, InstallSnapshot) else deliver)(sent)
    for _ in range(16):
        cluster.run(chunk_ms)
        if link:
            deliver(link.popleft())
    assert cluster.effects_of("c", Restore)
