"""Tests for Raft log replication."""

from flurm.raft.effects import Append, Commit, Reject, Send
from flurm.raft.events import Appended, AppendFailed, FailureKind, Propose, Received, Recovered, Tick
from flurm.raft.limits import Limits
from flurm.raft.messages import AppendEntries, AppendReply, VoteReply
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Role
from flurm.raft.server import RaftServer
from tests.support.raft.cluster import RaftCluster


def make_entry(index, term, payload=b"x"):
    return Entry(index, term, EntryKind.COMMAND, payload)


def make_follower(*entries, term=2):
    """Build member `a` as a follower in `term` with `entries` in its log."""
    server = RaftServer("a", Configuration(("a", "b", "c")))
    server.handle(Recovered(HardState(term), entries=entries))
    server.handle(Tick(1_000))
    return server


def sent_messages(effects):
    return [effect.message for effect in effects if isinstance(effect, Send)]


def cluster_led_by_a(limits=Limits()):  # noqa: B008
    """Build a three-member cluster led by `a` in term 1, with its no-op committed."""
    cluster = RaftCluster("abc", limits=limits)
    cluster.elect("a")
    return cluster


def messages_to(cluster, name):
    return [sent.message for sent in cluster.in_flight if sent.to == name]


def test_proposals_are_applied_in_same_order_everywhere():
    cluster = cluster_led_by_a()
    cluster.propose("a", b"x", b"y", b"z")
    cluster.run(100)
    assert [host.commands for host in cluster.hosts.values()] == [[b"x", b"y", b"z"]] * 3
    (commit,) = [c for c in cluster.effects_of("a", Commit) if b"x" in c.tokens]
    assert commit.tokens[0] == b"x"


def test_commit_index_is_sent_without_waiting_for_heartbeat():
    cluster = cluster_led_by_a()
    cluster.run(100)
    cluster.propose("a", b"x")
    cluster.deliver()
    assert [host.commands for host in cluster.hosts.values()] == [[b"x"]] * 3
    assert cluster.in_flight == [], "the commit index must be sent only once"


def test_commit_requires_durable_majority_including_leader():
    cluster = cluster_led_by_a()
    for name in "ac":
        cluster.hosts[name].stall_storage()
    cluster.propose("a", b"x")
    cluster.deliver()
    assert cluster["a"].commit_index == 1, "only b has it on disk"
    cluster.resume_storage("c")
    cluster.deliver()
    assert cluster["a"].commit_index == 1, "the leader must store an entry before committing it"
    cluster.resume_storage("a")
    assert cluster["a"].commit_index == 2


def test_follower_acks_entries_when_durable_and_heartbeats_immediately():
    server = make_follower()
    entries = (make_entry(1, 2), make_entry(2, 2))
    (append,) = [e for e in server.handle(Received(AppendEntries("b", 2, 0, 0, entries))) if isinstance(e, Append)]
    assert append.entries == entries
    (reply,) = sent_messages(server.handle(Received(AppendEntries("b", 2, 2, 2, (), 0, 7))))
    assert reply == AppendReply("a", 2, True, 0, round=7)
    assert sent_messages(server.handle(Appended(2, 2))) == [AppendReply("a", 2, True, 2, round=7)]


def test_follower_replies_only_after_new_term_is_durable():
    server = make_follower()
    effects = server.handle(Received(AppendEntries("b", 3, 0, 0)))
    assert Append(hard_state=HardState(3)) in effects and sent_messages(effects) == []
    assert sent_messages(server.handle(Appended(0, 0, HardState(3)))) == [AppendReply("a", 3, True, 0)]


def test_follower_applies_committed_entries_once_durable():
    server = make_follower()
    assert not any(
        isinstance(e, Commit) for e in server.handle(Received(AppendEntries("b", 2, 0, 0, (make_entry(1, 2),), 1)))
    )
    assert Commit((make_entry(1, 2),), (None,)) in server.handle(Appended(1, 2))


def test_follower_does_not_commit_unverified_entries():
    server = make_follower(make_entry(1, 1), make_entry(2, 1))
    server.handle(Received(AppendEntries("b", 2, 1, 1, (), 2)))
    assert server.commit_index == 1, "entry 2 is from term 1 and may differ from the leader's"


def test_duplicate_entries_are_not_rewritten():
    server = make_follower(make_entry(1, 2), make_entry(2, 2))
    effects = server.handle(
        Received(AppendEntries("b", 2, 0, 0, (make_entry(1, 2), make_entry(2, 2), make_entry(3, 2))))
    )
    assert [e.entries for e in effects if isinstance(e, Append)] == [(make_entry(3, 2),)]
    assert sent_messages(server.handle(Received(AppendEntries("b", 2, 0, 0, (make_entry(1, 2),))))) == [
        AppendReply("a", 2, True, 2)
    ]


def test_rejection_for_gap_hints_last_entry():
    server = make_follower(make_entry(1, 1))
    (reply,) = sent_messages(server.handle(Received(AppendEntries("b", 2, 5, 2))))
    assert reply == AppendReply("a", 2, False, 1, 1)


def test_rejection_for_conflict_hints_last_entry_not_in_newer_term():
    server = make_follower(make_entry(1, 1), make_entry(2, 1), make_entry(3, 3), make_entry(4, 3), term=5)
    (reply,) = sent_messages(server.handle(Received(AppendEntries("b", 5, 4, 2))))
    assert reply == AppendReply("a", 5, False, 2, 1)


def test_conflicting_suffix_is_replaced():
    server = make_follower(make_entry(1, 1), make_entry(2, 1, b"old"), make_entry(3, 1, b"old"))
    effects = server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2, b"new"),))))
    assert Append((make_entry(2, 2, b"new"),)) in effects
    assert server.log.last_index == 2 and server.durable_index == 1
    assert sent_messages(server.handle(Appended(2, 2))) == [AppendReply("a", 2, True, 2)]


def test_entries_are_not_replaced_while_others_are_being_written():
    """Otherwise the acknowledgement of the earlier append could be mistaken for that of the later one."""
    server = make_follower(make_entry(1, 1))
    server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2),))))
    effects = server.handle(Received(AppendEntries("c", 3, 1, 1, (make_entry(2, 3, b"other"),))))
    assert [e for e in effects if isinstance(e, Append) and e.entries] == []
    server.handle(Appended(1, 1, HardState(3)))
    effects = server.handle(Appended(2, 2))
    assert [e.entries for e in effects if isinstance(e, Append)] == [(make_entry(2, 3, b"other"),)]


def test_follower_silently_drops_entries_after_append_failure():
    server = make_follower(make_entry(1, 1))
    server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2),))))
    assert server.handle(AppendFailed(1, FailureKind.FULL, "no space")) == ()
    assert server.log.last_index == 1
    (reply,) = sent_messages(server.handle(Received(AppendEntries("b", 2, 2, 2))))
    assert reply == AppendReply("a", 2, False, 1, 1)


def test_failed_term_write_is_retried_before_entries():
    server = make_follower(make_entry(1, 1), term=1)
    server.handle(Received(AppendEntries("b", 2, 1, 1)))
    server.handle(AppendFailed(1, FailureKind.FULL, "no space"))
    effects = server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2),))))
    appends = [effect for effect in effects if isinstance(effect, Append)]
    assert appends == [Append(hard_state=HardState(2), epoch=1), Append((make_entry(2, 2),), epoch=1)]


def test_failed_truncation_does_not_resurrect_old_entries():
    server = make_follower(make_entry(1, 1), make_entry(2, 1, b"old"), make_entry(3, 1, b"old"))
    server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2, b"new"),))))
    server.handle(AppendFailed(3, FailureKind.FULL, "could not even cut the log"))
    assert server.log.last_index == 1 == server.durable_index
    effects = server.handle(Received(AppendEntries("b", 2, 1, 1, (make_entry(2, 2, b"new"),))))
    assert Append((make_entry(2, 2, b"new"),), epoch=1) in effects


def test_follower_catches_up_after_disk_full():
    cluster = cluster_led_by_a()
    cluster.hosts["c"].stall_storage()
    cluster.propose("a", b"x")
    cluster.deliver()
    cluster.hosts["c"].take_stalled_replies()
    cluster.hosts["c"].disk.pop()
    cluster.dispatch("c", AppendFailed(1, FailureKind.FULL, "no space"))
    cluster.run(200)
    assert cluster.hosts["c"].commands == [b"x"]


def test_proposals_are_batched_while_window_is_full():
    cluster = cluster_led_by_a(Limits(window_messages=2))
    cluster.propose("a", *(b"%d" % number for number in range(10)))
    assert [len(message.entries) for message in messages_to(cluster, "b")] == [1, 1]
    cluster.in_flight, first = [], cluster.in_flight
    for sent in first:
        cluster.deliver_one(sent)
    cluster.deliver_one(cluster.in_flight.pop(0))
    assert [len(message.entries) for message in messages_to(cluster, "b")] == [8]


def test_message_respects_size_limits_but_always_holds_one_entry():
    cluster = cluster_led_by_a(Limits(message_bytes=10, message_entries=3))
    cluster.isolated = {"b"}
    cluster.propose("a", b"123456789012345", b"1", b"2", b"3", b"4", b"12345678", b"5")
    cluster.isolated = set()
    cluster.in_flight.clear()
    cluster.tick("a", 50)
    cluster.deliver(1)
    cluster.deliver(1)
    cluster.deliver(1)
    assert all(len(m.entries) == 1 or sum(len(e.payload) for e in m.entries) <= 10 for m in messages_to(cluster, "b"))
    cluster.run(300)
    assert cluster.hosts["b"].commands == cluster.hosts["a"].commands
    assert len(cluster.hosts["b"].commands) == 7


def test_lost_entries_are_resent_after_heartbeat():
    cluster = cluster_led_by_a()
    cluster.propose("a", b"x")
    cluster.in_flight.clear()
    cluster.run(100)
    assert [host.commands for host in cluster.hosts.values()] == [[b"x"]] * 3


def test_reordered_and_duplicate_messages_are_harmless():
    cluster = cluster_led_by_a()
    cluster.propose("a", b"x", b"y")
    cluster.in_flight, requests = [], cluster.in_flight
    for sent in reversed(requests):
        cluster.deliver_one(sent)
        cluster.deliver_one(sent)
    cluster.in_flight.reverse()
    cluster.run(200)
    assert [host.commands for host in cluster.hosts.values()] == [[b"x", b"y"]] * 3


def test_entries_of_earlier_term_are_not_committed_by_counting_replicas():
    """Figure 8 of the Raft paper: a majority holds entry 2 of term 2, and yet it may still be replaced."""
    server = RaftServer("a", Configuration(("a", "b", "c")))
    server.handle(Recovered(HardState(3), entries=(make_entry(1, 1), make_entry(2, 2))))
    server.handle(Tick(0))
    server.handle(Tick(301))
    server.handle(Received(VoteReply("b", 4, granted=True, pre=True)))
    server.handle(Appended(2, 2, HardState(4, "a")))
    server.handle(Received(VoteReply("b", 4, granted=True)))
    assert server.role is Role.LEADER
    server.handle(Received(AppendReply("b", 4, True, 2)))
    assert server.commit_index == 0
    server.handle(Received(AppendReply("b", 4, True, 3)))
    (commit,) = [e for e in server.handle(Appended(3, 4)) if isinstance(e, Commit)]
    assert [e.index for e in commit.entries] == [1, 2, 3]


def test_divergent_logs_converge_in_few_messages():
    old = tuple(make_entry(index, 1 if index < 10 else 2) for index in range(1, 200))
    new = tuple(make_entry(index, 1 if index < 10 else 3) for index in range(1, 300))
    cluster = RaftCluster("abc")
    for name, entries, term in (("a", new, 3), ("b", new, 3), ("c", old, 2)):
        cluster.hosts[name].disk, cluster.hosts[name].hard_state = list(entries), HardState(term)
        cluster.restart(name)
    cluster.elect("a")
    rejections = [
        s.message
        for s in cluster.effects_of("c", Send)
        if isinstance(s.message, AppendReply) and not s.message.accepted
    ]
    assert len(rejections) <= 3
    assert cluster.hosts["c"].disk == cluster.hosts["a"].disk


def test_unresponsive_member_gets_empty_heartbeats():
    cluster = cluster_led_by_a()
    cluster.isolated = {"c"}
    cluster.run(400)
    cluster.propose("a", b"x" * 1000)
    cluster.run(60)
    cluster.in_flight.clear()
    cluster.tick("a", 50)
    assert [message.entries for message in messages_to(cluster, "c")] == [()]


def test_heartbeat_is_sent_at_next_deadline():
    cluster = cluster_led_by_a()
    cluster.in_flight.clear()
    server = cluster["a"]
    due = server.next_deadline_ms
    cluster.dispatch("a", Tick(due - 1))
    assert cluster.in_flight == []
    cluster.dispatch("a", Tick(due))
    assert {sent.to for sent in cluster.in_flight} == {"b", "c"}
    assert server.next_deadline_ms == due + 50


def test_deposed_leader_rejects_pending_proposal_that_may_still_commit():
    cluster = cluster_led_by_a()
    cluster.propose("a", b"x")
    cluster.deliver(1)
    cluster.in_flight.clear()
    cluster.elect("b")
    assert [r.token for r in cluster.effects_of("a", Reject)] == [b"x"]
    assert cluster.hosts["c"].commands == [b"x"]


def test_machine_version_entry_is_replicated():
    cluster = cluster_led_by_a()
    cluster.dispatch("a", Propose(b"2", "t", EntryKind.MACHINE_VERSION))
    cluster.run(100)
    assert cluster.hosts["c"].applied[-1] == Entry(2, 1, EntryKind.MACHINE_VERSION, b"2")


def test_member_with_empty_disk_receives_log_again():
    cluster = cluster_led_by_a()
    cluster.propose("a", b"x", b"y")
    cluster.run(100)
    cluster.hosts["c"].disk, cluster.hosts["c"].hard_state = [], HardState()
    cluster.restart("c")
    cluster.run(200)
    assert (cluster.leaders, cluster["a"].term, cluster.hosts["c"].commands) == (["a"], 1, [b"x", b"y"])
