"""Tests for Raft elections, including pre-vote and members whose state machine lags."""

from flurm.raft.effects import Append, BecameLeader, LeaderChanged, Reject, RejectReason, Send, SteppedDown
from flurm.raft.events import Appended, AppendFailed, Campaign, FailureKind, Received, Recovered, StateLags, Tick
from flurm.raft.messages import AppendEntries, AppendReply, RequestVote, TimeoutNow, VoteReply
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Role
from flurm.raft.server import RaftServer
from tests.support.raft.cluster import RaftCluster


def make_server(name="a", voters="abc", hard_state=HardState(), entries=()):  # noqa: B008
    server = RaftServer(name, Configuration(tuple(voters)))
    server.handle(Recovered(hard_state, entries=tuple(entries)))
    server.handle(Tick(1_000))
    return server


def make_entry(index, term):
    return Entry(index, term, EntryKind.COMMAND, b"x")


def sent_messages(effects):
    """Return (recipient, message) for each send effect."""
    return [(effect.to, effect.message) for effect in effects if isinstance(effect, Send)]


def test_election_timeout_starts_pre_vote_without_changing_state():
    server = make_server(hard_state=HardState(3, "b"), entries=[make_entry(1, 2)])
    request = RequestVote("a", 4, last_index=1, last_term=2, pre=True)
    assert server.handle(Tick(1_301)) == (Send("b", request), Send("c", request))
    assert server.role is Role.FOLLOWER and server.hard_state == HardState(3, "b")


def test_votes_are_requested_after_pre_vote_majority_and_durable_self_vote():
    server = make_server(hard_state=HardState(3))
    server.handle(Tick(1_301))
    assert server.handle(Received(VoteReply("b", 4, granted=True, pre=True))) == (Append(hard_state=HardState(4, "a")),)
    request = RequestVote("a", 4, last_index=0, last_term=0)
    assert sent_messages(server.handle(Appended(0, 0, HardState(4, "a")))) == [("b", request), ("c", request)]
    assert BecameLeader(4) in server.handle(Received(VoteReply("c", 4, granted=True)))


def test_vote_is_sent_only_after_it_is_durable():
    server = make_server()
    request = RequestVote("b", 2, last_index=0, last_term=0)
    assert server.handle(Received(request)) == (Append(hard_state=HardState(2, "b")),)
    assert server.handle(Received(request)) == ()
    grant = ("b", VoteReply("a", 2, granted=True))
    assert sent_messages(server.handle(Appended(0, 0, HardState(2, "b")))) == [grant]
    assert sent_messages(server.handle(Received(request))) == [grant], "the first answer may have been lost"


def test_a_member_votes_once_in_a_term_and_remembers_it_after_a_restart():
    request = RequestVote("c", 2, last_index=9, last_term=1)
    server = make_server(hard_state=HardState(2, "b"))
    assert server.handle(Received(request)) == (Send("c", VoteReply("a", 2, granted=False)),)


def test_a_candidate_whose_log_is_older_gets_no_vote():
    server = make_server(hard_state=HardState(2), entries=[make_entry(1, 1), make_entry(2, 2)])
    for last_index, last_term in [(9, 1), (1, 2)]:
        ((_, reply),) = sent_messages(server.handle(Received(RequestVote("b", 3, last_index, last_term))))
        assert not reply.granted
    server.handle(Received(RequestVote("c", 4, last_index=2, last_term=2)))
    assert server.hard_state == HardState(4, "c")


def test_follower_with_live_leader_votes_only_for_transfer():
    server = make_server(hard_state=HardState(2))
    server.handle(Received(AppendEntries("b", 2, 0, 0)))
    assert server.handle(Received(RequestVote("c", 3, 5, 2))) == ()
    ((_, reply),) = sent_messages(server.handle(Received(RequestVote("c", 3, 5, 2, pre=True))))
    assert reply == VoteReply("a", 2, granted=False, pre=True)
    server.handle(Received(RequestVote("c", 3, 5, 2, transfer=True)))
    assert server.hard_state == HardState(3, "c")


def test_rejected_pre_vote_carries_newer_term():
    server = make_server(hard_state=HardState(3), entries=[make_entry(1, 3)])
    server.handle(Tick(1_301))
    server.handle(Received(VoteReply("b", 7, granted=False, pre=True)))
    assert server.hard_state == HardState(7)


def test_stale_and_pre_vote_replies_do_not_count_as_votes():
    server = make_server(hard_state=HardState(3))
    server.handle(Tick(1_301))
    server.handle(Received(VoteReply("b", 3, granted=True, pre=True)))
    assert server.role is Role.FOLLOWER
    server.handle(Received(VoteReply("b", 4, granted=True, pre=True)))
    server.handle(Appended(0, 0, HardState(4, "a")))
    server.handle(Received(VoteReply("b", 4, granted=True, pre=True)))
    assert server.role is Role.CANDIDATE, "a pre-vote must not count as a vote"


def test_vote_request_is_resent_only_to_unresponsive_peers():
    server = make_server()
    server.handle(Tick(1_301))
    server.handle(Received(VoteReply("b", 0, granted=False, pre=True)))
    assert [to for to, _ in sent_messages(server.handle(Tick(1_360)))] == ["c"]


def test_candidate_follows_leader_of_same_term():
    server = make_server()
    server.handle(Campaign())
    server.handle(Appended(0, 0, HardState(1, "a")))
    effects = server.handle(Received(AppendEntries("b", 1, 0, 0)))
    assert LeaderChanged(1, "b") in effects and server.role is Role.FOLLOWER


def test_first_timeout_elects_leader_in_one_term():
    cluster = RaftCluster("abc")
    cluster.run(1_000)
    assert len(cluster.leaders) == 1
    leader = cluster.leaders[0]
    assert {host.server.leader for host in cluster.hosts.values()} == {leader}
    assert {host.server.term for host in cluster.hosts.values()} == {1}, "one election was enough"


def test_lagging_member_has_longer_election_timeout():
    server = make_server()
    server.handle(StateLags(True))
    server.handle(Received(AppendEntries("b", 1, 0, 0)))
    assert sent_messages(server.handle(Tick(1_301))) == []
    assert {to for to, _ in sent_messages(server.handle(Tick(1_601)))} == {"b", "c"}
    server.handle(StateLags(False))
    assert {to for to, _ in sent_messages(server.handle(Tick(1_902)))} == {"b", "c"}, (
        "the election timeout must return to normal"
    )


def leaderless_cluster_with_b_ahead(lagging):
    """Isolate leader a after committing an entry that b has and c lacks."""
    cluster = RaftCluster("abc")
    cluster.elect("a")
    for name in lagging:
        cluster.dispatch(name, StateLags(True))
    cluster.run(60)
    cluster.isolated = {"c"}
    cluster.propose("a", b"acknowledged")
    cluster.deliver()
    cluster.isolated = {"a"}
    return cluster


def test_lagging_member_with_longest_log_wins_and_transfers_to_candidate():
    cluster = leaderless_cluster_with_b_ahead(lagging="b")
    cluster.run(310)
    assert set(cluster.leaders) - {"a"} == {"c"}, "within one election timeout"
    assert cluster.hosts["c"].commands == [b"acknowledged"]


def test_leadership_is_stable_when_all_members_lag():
    cluster = leaderless_cluster_with_b_ahead(lagging="bc")
    cluster.run(1_000)
    (leader,) = cluster.leaders
    term = cluster[leader].term
    cluster.run(5_000)
    assert (cluster.leaders, cluster[leader].term) == ([leader], term)


def lagging_candidate_for(successor):
    """Return a lagging candidate that campaigns on behalf of `successor` and needs one more vote."""
    server = make_server(hard_state=HardState(1), entries=[make_entry(1, 1)])
    server.handle(StateLags(True))
    server.handle(Received(RequestVote(successor, 2, last_index=0, last_term=0, pre=True)))
    server.handle(Received(VoteReply("b", 2, granted=True, pre=True)))
    server.handle(Appended(1, 1, HardState(2, "a")))
    return server


def test_lagging_leader_does_not_transfer_to_removed_member():
    server = lagging_candidate_for("gone")
    effects = server.handle(Received(VoteReply("b", 2, granted=True)))
    assert BecameLeader(2) in effects and server.transfer is None
    assert not any(isinstance(effect, Reject) for effect in effects), "there is no caller to reject"


def test_lagging_leader_stays_if_successor_dies():
    server = lagging_candidate_for("c")
    server.handle(Received(VoteReply("b", 2, granted=True)))
    assert (server.role, server.transfer.target) == (Role.LEADER, "c")
    server.handle(Received(AppendReply("b", 2, True, 1)), 1_290)
    server.handle(Tick(1_301))
    assert (server.role, server.transfer) == (Role.LEADER, None)


def test_lagging_follower_with_live_leader_does_not_campaign():
    server = make_server(hard_state=HardState(1), entries=[make_entry(1, 1)])
    server.handle(StateLags(True))
    server.handle(Received(AppendEntries("b", 1, 1, 1)))
    effects = server.handle(Received(RequestVote("c", 2, last_index=0, last_term=0, pre=True)))
    assert sent_messages(effects) == [("c", VoteReply("a", 1, granted=False, pre=True))]


def test_follower_tracks_longest_heartbeat_gap_per_leader():
    server = make_server()
    for leader, term, at_ms in [("b", 1, 1_010), ("b", 1, 1_060), ("b", 1, 1_190), ("b", 1, 1_240)]:
        server.handle(Received(AppendEntries(leader, term, 0, 0)), at_ms)
    assert server.status().longest_silence_ms == 130
    server.handle(Received(AppendEntries("c", 2, 0, 0)), 1_290)
    assert server.status().longest_silence_ms == 0, "a new leader must reset the measurement"


def test_rejoining_member_does_not_raise_term():
    cluster = RaftCluster("abc")
    cluster.elect("a")
    cluster.isolated = {"c"}
    cluster.run(2_000)
    cluster.isolated = set()
    cluster.run(500)
    assert cluster.leaders == ["a"] and cluster["c"].term == cluster["a"].term == 1


def test_isolated_leader_steps_down_and_is_replaced():
    cluster = RaftCluster("abc")
    cluster.elect("a")
    cluster.isolated = {"a"}
    cluster.run(1_000)
    assert SteppedDown(1, None) in cluster.effects_of("a", SteppedDown)
    assert cluster["a"].role is Role.FOLLOWER and len(cluster.leaders) == 1


def test_stale_leader_gets_newer_term_in_reply():
    server = make_server(hard_state=HardState(5))
    assert sent_messages(server.handle(Received(AppendEntries("b", 4, 0, 0)))) == [("b", AppendReply("a", 5, False, 0))]


def test_timeout_now_starts_election_with_transfer_flag():
    server = make_server(hard_state=HardState(2))
    server.handle(Received(AppendEntries("b", 2, 0, 0)))
    assert Append(hard_state=HardState(3, "a")) in server.handle(Received(TimeoutNow("b", 2)))
    (_, request), _ = sent_messages(server.handle(Appended(0, 0, HardState(3, "a"))))
    assert request.transfer


def test_non_voter_never_campaigns():
    server = make_server("d", voters="abc")
    for event in (Tick(9_000), Campaign(), Tick(99_000)):
        assert server.handle(event) == ()


def test_leader_steps_down_on_append_failure_and_another_is_elected():
    cluster = RaftCluster("abc")
    cluster.elect("a")
    cluster.hosts["a"].stall_storage()
    cluster.propose("a", b"x")
    cluster.hosts["a"].take_stalled_replies()
    cluster.hosts["a"].disk.pop()
    effects = cluster.dispatch("a", AppendFailed(1, FailureKind.FULL, "no space"))
    assert effects[0] == SteppedDown(1, None)
    assert Reject(b"x", RejectReason.LEADERSHIP_LOST, "leadership was lost", None) in effects
    cluster.run(1_000)
    assert cluster.leaders in (["b"], ["c"])
    assert all(host.commands == [b"x"] for host in cluster.hosts.values()), "the followers had stored the entry"


def test_forced_campaign_makes_follower_leader():
    cluster = RaftCluster("abc")
    cluster.elect("a")
    cluster.elect("b")
    assert cluster["b"].term == 2
