"""What the log forgets, and how a member that needs it gets a snapshot instead, told as conversations."""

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
from tests.raft.cluster import Cluster

TRIO = Configuration(("a", "b", "c"))
NO_MARGIN = Limits(kept_entries=0)


def entry(index, term):
    return Entry(index, term, EntryKind.COMMAND, b"x")


def behind():
    """``a`` leads, ``c`` missed five entries that ``a`` has put into a snapshot and forgotten."""
    cluster = Cluster("abc", limits=NO_MARGIN)
    cluster.elect("a")
    cluster.cut_off = {"c"}
    cluster.propose("a", *(b"%d" % number for number in range(5)))
    cluster.run(300)
    cluster.tell("a", cluster.snapshot("a"))
    cluster.cut_off = set()
    return cluster


def follower(*entries, term=2):
    server = RaftServer("a", TRIO)
    server.handle(Recovered(HardState(term), entries=entries))
    server.handle(Tick(1_000))
    return server


def piece(offset, data, done=False, sender="b", index=5, term=2):
    return Received(InstallSnapshot(sender, 2, index, 2, TRIO, offset, data, done))


def replies(effects):
    return [effect.message for effect in effects if isinstance(effect, Send)]


def stores(effects):
    return [(effect.offset, effect.data, effect.done) for effect in effects if isinstance(effect, StoreChunk)]


def test_a_member_that_needs_what_was_forgotten_gets_the_snapshot_piece_by_piece_and_then_the_log():
    cluster = behind()
    cluster.propose("a", b"after")
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == [b"0", b"1", b"2", b"3", b"4", b"after"]
    assert [chunk.offset for chunk in cluster.did("a", SendChunk)] == [0, 4, 8]
    assert [restore.index for restore in cluster.did("c", Restore)] == [6]


def test_a_member_whose_window_was_full_when_it_left_gets_the_snapshot_when_it_is_back():
    cluster = Cluster("abc", limits=Limits(kept_entries=0, window_messages=1))
    cluster.elect("a")
    cluster.cut_off = {"c"}
    for number in range(5):
        cluster.propose("a", b"%d" % number)
        cluster.run(300)
    cluster.tell("a", cluster.snapshot("a"))
    cluster.cut_off = set()
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == [b"0", b"1", b"2", b"3", b"4"]
    assert cluster.did("c", Restore)


def test_a_member_that_is_a_little_behind_gets_entries_although_there_is_a_snapshot():
    cluster = Cluster("abc", limits=Limits(kept_entries=3))
    cluster.elect("a")
    cluster.propose("a", *(b"%d" % number for number in range(5)))
    cluster.run(100)
    cluster.cut_off = {"c"}
    cluster.propose("a", b"x", b"y")
    cluster.run(300)
    cluster.tell("a", cluster.snapshot("a"))
    assert cluster["a"].log.base_index == 5
    cluster.cut_off = set()
    cluster.run(300)
    assert cluster.hosts["c"].commands[-2:] == [b"x", b"y"] and cluster.did("a", SendChunk) == []


def test_heartbeats_go_on_while_a_snapshot_is_sent():
    cluster = behind()
    cluster.hosts["c"].hold()
    cluster.run(2_000)
    assert cluster["c"].leader == "a" and cluster["c"].term == 1 and cluster.leaders == ["a"]
    cluster.release("c")
    cluster.run(2_000)
    assert cluster.hosts["c"].commands[-1] == b"4"


def test_a_piece_that_was_lost_is_sent_again():
    cluster = behind()
    for _ in range(30):
        cluster.run(20)
        cluster.mail = [sent for sent in cluster.mail if not isinstance(sent.message, InstallSnapshot)]
        cluster.cut_off = {"c"} if cluster.did("a", SendChunk) and not cluster.cut_off else set()
    cluster.cut_off = set()
    cluster.run(2_000)
    assert cluster.hosts["c"].commands[-1] == b"4"


def test_the_transfer_goes_on_where_the_pieces_stored_end():
    server = follower()
    assert stores(server.handle(piece(0, b"1234"))) == [(0, b"1234", False)]
    assert replies(server.handle(ChunkStored(5, 4))) == [SnapshotReply("a", 2, 5, 4)]
    assert replies(server.handle(piece(0, b"1234"))) == [SnapshotReply("a", 2, 5, 4)], "a leader that lost the answer"
    assert stores(server.handle(piece(4, b"56", done=True))) == [(4, b"56", True)]


def test_pieces_of_another_snapshot_or_from_another_leader_begin_anew():
    server = follower()
    server.handle(piece(0, b"1234"))
    server.handle(ChunkStored(5, 4))
    assert replies(server.handle(piece(4, b"5678", index=9))) == [SnapshotReply("a", 2, 9, 0)]
    assert stores(server.handle(piece(0, b"1234", index=9))) == [(0, b"1234", False)]


def test_one_piece_is_stored_at_a_time():
    server = follower()
    server.handle(piece(0, b"1234"))
    assert stores(server.handle(piece(0, b"1234"))) == []


def test_a_piece_that_could_not_be_stored_is_asked_for_again_when_the_leader_sends_next():
    server = follower()
    server.handle(piece(0, b"1234"))
    assert server.handle(ChunkFailed(5, 0, "no space")) == ()
    assert stores(server.handle(piece(0, b"1234"))) == [(0, b"1234", False)]


def test_the_snapshot_replaces_the_log_the_configuration_and_the_state():
    server = follower(entry(1, 1), entry(2, 1))
    server.handle(piece(0, b"1234", done=True))
    larger = Configuration(("a", "b", "c", "d"))
    effects = server.handle(SnapshotStored(5, 2, larger))
    assert Restore(5) in effects and SnapshotReply("a", 2, 5, 0, done=True) in replies(effects)
    assert (server.log.base_index, server.log.last_index, server.commit_index, server.durable_index) == (5, 5, 5, 5)
    assert server.configuration == larger
    effects = server.handle(Received(AppendEntries("b", 2, 5, 2, (entry(6, 2),))))
    assert Append((entry(6, 2),)) in effects


def test_nothing_touches_the_log_while_the_snapshot_replaces_it():
    server = follower(entry(1, 1))
    server.handle(piece(0, b"1234", done=True))
    effects = server.handle(Received(AppendEntries("b", 2, 1, 1, (entry(2, 2),))))
    assert [effect for effect in effects if isinstance(effect, Append)] == []
    server.handle(Tick(9_000))
    assert server.ballot is None, "nor does it stand for election"


def test_a_snapshot_whose_end_is_in_the_log_already_is_not_needed():
    server = follower(entry(1, 1), entry(2, 2))
    effects = server.handle(piece(0, b"1234", index=2))
    assert stores(effects) == [] and SnapshotReply("a", 2, 2, 0, done=True) in replies(effects)
    assert server.commit_index == 2


def test_a_cluster_of_one_holds_nothing_that_is_committed_and_takes_a_snapshot_when_somebody_joins():
    cluster = Cluster("a", others="b")
    cluster.elect("a")
    cluster.propose("a", b"x", b"y")
    assert cluster["a"].log.base_index == 3
    cluster.tell("a", ChangeMembership(("a", "b")))
    cluster.run(1_000)
    assert [wanted.index for wanted in cluster.did("a", TakeSnapshot)] == [3]
    assert cluster.hosts["b"].commands == [b"x", b"y"] and cluster["b"].voters == {"a", "b"}


def test_a_member_comes_back_with_what_its_snapshot_and_its_log_say():
    cluster = behind()
    cluster.run(1_000)
    cluster.propose("a", b"after")
    cluster.run(100)
    cluster.restart("c")
    assert (cluster["c"].commit_index, cluster["c"].log.last_index) == (6, 7)
    cluster.run(200)
    assert cluster["c"].commit_index == 7


def test_a_member_whose_entries_were_lost_on_the_way_and_then_forgotten_gets_a_snapshot():
    """Found by the simulation: heartbeats could no longer refer to what it lacks, so it never refused one."""
    cluster = Cluster("abc", limits=Limits(kept_entries=0, window_messages=2))
    cluster.elect("a")
    cluster.cut_off = {"c"}
    cluster.propose("a", *(b"%d" % number for number in range(5)))
    cluster.mail = [sent for sent in cluster.mail if sent.to != "c"]
    cluster.deliver()
    cluster.tell("a", cluster.snapshot("a"))
    cluster.cut_off = set()
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == cluster.hosts["a"].commands


def test_what_follows_a_snapshot_that_is_being_sent_is_not_forgotten():
    """Found by the simulation: a slow transfer ended with a member that needed the next snapshot, for ever."""
    cluster = behind()
    cluster.hosts["c"].hold()
    cluster.run(100)
    cluster.propose("a", b"x", b"y")
    cluster.run(50)
    cluster.tell("a", cluster.snapshot("a"))
    assert cluster["a"].log.base_index <= cluster["a"].progress["c"].snapshot.index
    cluster.release("c")
    cluster.run(1_000)
    assert cluster.hosts["c"].commands == cluster.hosts["a"].commands


def test_a_snapshot_takes_the_place_of_the_log_only_when_its_term_is_on_disk():
    server = follower(term=1)
    assert stores(server.handle(piece(0, b"all", done=True))) == []
    server.handle(Appended(0, 0, HardState(2)))
    assert stores(server.handle(piece(0, b"all", done=True))) == [(0, b"all", True)]


@pytest.mark.parametrize("piece_ms", [400, 1_000])
def test_a_slow_line_is_not_filled_with_copies_of_pieces(piece_ms):
    cluster = Cluster("abc", limits=NO_MARGIN)
    cluster.elect("a")
    cluster.cut_off = {"c"}
    cluster.propose("a", *[b"xxx"] * 10)
    cluster.run(300)
    cluster.tell("a", cluster.snapshot("a"))
    cluster.cut_off, line, deliver = set(), deque(), cluster.deliver_one
    cluster.deliver_one = lambda sent: (line.append if isinstance(sent.message, InstallSnapshot) else deliver)(sent)
    for _ in range(16):
        cluster.run(piece_ms)
        if line:
            deliver(line.popleft())
    assert cluster.did("c", Restore)
