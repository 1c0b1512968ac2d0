"""Tests for linearizable reads and leadership transfer."""

import pytest

from flurm.raft.effects import Commit, ReadReady, Reject, RejectReason, Send, TransferEnded
from flurm.raft.events import Campaign, Propose, Read, Received, Recovered, StateLags, TransferLeadership
from flurm.raft.limits import Limits
from flurm.raft.messages import AppendEntries, RequestVote, TimeoutNow, VoteReply
from flurm.raft.records import Configuration
from flurm.raft.server import RaftServer, Timing
from tests.support.raft.cluster import RaftCluster


def cluster_led_by_a(voters="abc", learners="", limits=Limits()):  # noqa: B008
    cluster = RaftCluster(voters, learners, limits=limits)
    cluster.elect("a")
    return cluster


def transfer(cluster, to=None, name="a"):
    return cluster.dispatch(name, TransferLeadership(to, "transfer"))


def test_read_waits_for_heartbeat_majority():
    cluster = cluster_led_by_a()
    assert cluster.dispatch("a", Read("r")) and cluster.effects_of("a", ReadReady) == []
    cluster.deliver()
    assert cluster.effects_of("a", ReadReady) == [ReadReady("r", 1)]


def test_deposed_leader_serves_no_reads():
    cluster = cluster_led_by_a()
    cluster.isolated = {"a"}
    cluster.dispatch("a", Read("r"))
    cluster.run(1_000)
    assert cluster.effects_of("a", ReadReady) == []
    assert [(r.token, r.reason) for r in cluster.effects_of("a", Reject)] == [("r", RejectReason.LEADERSHIP_LOST)]


def test_earlier_heartbeat_replies_do_not_confirm_read():
    cluster = cluster_led_by_a()
    cluster.tick("a", 50)
    cluster.deliver(1)
    replies, cluster.in_flight = cluster.in_flight, []
    cluster.dispatch("a", Read("r"))
    for reply in replies:
        cluster.deliver_one(reply)
    assert cluster.effects_of("a", ReadReady) == []


def test_concurrent_reads_share_heartbeat():
    cluster = cluster_led_by_a()
    for token in range(100):
        cluster.dispatch("a", Read(token))
    sent = [s for s in cluster.in_flight if isinstance(s.message, AppendEntries)]
    assert len(sent) == 2
    cluster.deliver()
    assert [ready.token for ready in cluster.effects_of("a", ReadReady)] == list(range(100))
    assert len(cluster.effects_of("b", Send)) < 10


def test_new_leader_serves_reads_only_after_first_commit():
    cluster = RaftCluster("abc")
    for name in "bc":
        cluster.hosts[name].stall_storage()
    cluster.dispatch("a", Campaign())
    for _ in range(2):
        cluster.deliver(1)
        for name in "bc":
            cluster.resume_storage(name)
            cluster.hosts[name].stall_storage()
    assert cluster.leaders == ["a"]
    cluster.dispatch("a", Read("r"))
    cluster.deliver()
    assert cluster["a"].commit_index == 0 and cluster.effects_of("a", ReadReady) == []
    for name in "bc":
        cluster.resume_storage(name)
    cluster.run(100)
    assert cluster.effects_of("a", ReadReady) == [ReadReady("r", 1)]


def test_single_member_serves_read_immediately():
    cluster = cluster_led_by_a("a")
    assert cluster.dispatch("a", Read("r")) == [ReadReady("r", 1)]


def test_follower_rejection_names_leader():
    cluster = cluster_led_by_a()
    assert cluster.dispatch("b", Read("r")) == [Reject("r", RejectReason.NOT_LEADER, "not the leader", "a")]
    assert cluster.dispatch("b", TransferLeadership("c", "t"))[0].leader == "a"


def test_reads_are_bounded():
    cluster = cluster_led_by_a(limits=Limits(waiting_reads=1))
    cluster.dispatch("a", Read(1))
    (rejection,) = cluster.dispatch("a", Read(2))
    assert rejection.reason is RejectReason.BUSY


def test_transfer_does_not_wait_for_election_timeout():
    cluster = cluster_led_by_a()
    transfer(cluster, "c")
    cluster.deliver()
    assert cluster.leaders == ["c"] and cluster.effects_of("a", TransferEnded) == [TransferEnded("transfer", "c")]


def test_transfer_waits_for_catch_up_and_rejects_proposals():
    cluster = cluster_led_by_a()
    cluster.hosts["c"].stall_storage()
    cluster.propose("a", b"x")
    cluster.deliver()
    transfer(cluster, "c")
    assert not any(isinstance(sent.message, TimeoutNow) for sent in cluster.in_flight)
    (rejection,) = cluster.dispatch("a", Propose(b"y", "y"))
    assert rejection.reason is RejectReason.TRANSFERRING
    cluster.resume_storage("c")
    cluster.deliver()
    assert cluster.leaders == ["c"] and cluster.hosts["c"].commands == [b"x"]


def test_default_target_has_longest_log():
    cluster = cluster_led_by_a()
    cluster.isolated = {"b"}
    cluster.propose("a", b"x")
    cluster.run(60)
    cluster.isolated = set()
    transfer(cluster)
    cluster.deliver()
    assert cluster.leaders == ["c"]


@pytest.mark.parametrize(("missing_entries", "successor"), [(0, "c"), (3, "c"), (4, "b")])
def test_default_target_avoids_lagging_state_unless_others_are_far_behind(missing_entries, successor):
    cluster = cluster_led_by_a(limits=Limits(learner_lag=3))
    cluster.dispatch("b", StateLags(True))
    cluster.run(60)
    cluster.isolated = {"c"}
    cluster.propose("a", *[b"x"] * missing_entries)
    cluster.deliver()
    cluster.isolated = set()
    transfer(cluster)
    cluster.run(200)
    assert cluster.leaders == [successor]


def test_default_target_is_not_unresponsive_member():
    cluster = cluster_led_by_a()
    cluster.hosts["b"].stall_storage()
    cluster.propose("a", b"x")
    cluster.run(60)
    cluster.isolated = {"c"}
    cluster.run(310)
    assert cluster["a"].progress["c"].match_index > cluster["a"].progress["b"].match_index
    transfer(cluster)
    cluster.resume_storage("b")
    cluster.run(100)
    assert cluster.leaders == ["b"]


def test_failed_transfer_times_out_and_proposals_resume():
    cluster = cluster_led_by_a()
    cluster.isolated = {"c"}
    transfer(cluster, "c")
    cluster.run(400)
    assert cluster.effects_of("a", TransferEnded) == [TransferEnded("transfer", "a")] and cluster.leaders == ["a"]
    cluster.propose("a", b"x")
    cluster.run(100)
    assert cluster.hosts["b"].commands == [b"x"]


def test_lost_timeout_now_is_resent():
    cluster = cluster_led_by_a()
    transfer(cluster, "c")
    cluster.in_flight.clear()
    cluster.run(100)
    assert cluster.leaders == ["c"]


@pytest.mark.parametrize(
    ("voters", "learners", "to", "detail"),
    [
        ("abc", "", "a", "a is already the leader"),
        ("abc", "", "z", "z does not belong to the cluster"),
        ("abc", "d", "d", "d is not a voter and cannot lead"),
        ("a", "", None, "there is no other voting controller to transfer leadership to"),
    ],
)
def test_invalid_transfer_target_is_rejected(voters, learners, to, detail):
    cluster = cluster_led_by_a(voters, learners)
    (rejection,) = transfer(cluster, to)
    assert (rejection.reason, rejection.detail) == (RejectReason.INVALID, detail)


def test_election_timer_resets_when_leader_steps_down():
    cluster = cluster_led_by_a()
    cluster.run(5_000)
    newer_term_reply = VoteReply("b", cluster["a"].term + 1, granted=False)
    cluster.dispatch("a", Received(newer_term_reply))
    assert cluster.leaders == []
    before = len(cluster.effects_of("a", Send))
    cluster.tick("a", Timing().election_ms[0] - 10)
    assert cluster.effects_of("a", Send)[before:] == []
    cluster.tick("a", Timing().election_ms[1])
    assert {type(sent.message) for sent in cluster.effects_of("a", Send)[before:]} == {RequestVote}


def test_one_transfer_at_a_time():
    cluster = cluster_led_by_a()
    transfer(cluster, "b")
    (rejection,) = transfer(cluster, "c")
    assert rejection.detail == "a leadership transfer to b is already in progress"


def test_no_acknowledged_proposal_is_lost_in_a_transfer_under_load():
    cluster = cluster_led_by_a()
    for number in range(20):
        cluster.propose(cluster.leaders[0], b"%d" % number)
        if number % 5 == 0:
            transfer(cluster, name=cluster.leaders[0])
        cluster.run(50)
    acknowledged = [token for name in "abc" for c in cluster.effects_of(name, Commit) for token in c.tokens if token]
    assert set(acknowledged) <= set(cluster.hosts["a"].commands) and len(acknowledged) > 10


def test_server_without_configuration_sets_no_timer():
    server = RaftServer("a", Configuration())
    server.handle(Recovered())
    assert server.next_deadline_ms is None
