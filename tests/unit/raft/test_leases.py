"""Tests for lease-based reads, which are enabled by configuring a bound on clock drift."""

from flurm.raft.effects import ReadReady, Reject
from flurm.raft.events import Campaign, Propose, Read, Received, TransferLeadership
from flurm.raft.limits import Timing
from flurm.raft.messages import RequestVote, VoteReply
from flurm.raft.records import Role
from tests.support.raft.cluster import RaftCluster

TIMING = Timing(election_ms=(150, 300), heartbeat_ms=50, clock_drift_bound=0.2)
LEASE_MS = 119


def cluster_led_by_a():
    cluster = RaftCluster("abc", timing=TIMING)
    cluster.run(160)
    cluster.elect("a")
    return cluster


def is_read_immediate(cluster, token, name="a"):
    """Issue a read and return whether it is served without contacting any peer."""
    return any(isinstance(effect, ReadReady) for effect in cluster.dispatch(name, Read(token)))


def test_lease_is_election_timeout_minus_drift():
    assert TIMING.lease_ms == LEASE_MS
    assert Timing().lease_ms == 0, "leases need a clock drift bound"


def test_leader_with_lease_serves_read_immediately():
    cluster = cluster_led_by_a()
    cluster.in_flight.clear()
    assert is_read_immediate(cluster, "r") and cluster.in_flight == []


def test_lease_starts_when_heartbeat_is_sent():
    cluster = cluster_led_by_a()
    cluster.tick("a", 50)
    sent_ms = cluster["a"].now_ms
    cluster.deliver()
    cluster.isolated = {"a"}
    cluster.tick("a", LEASE_MS - 1)
    assert is_read_immediate(cluster, "still")
    cluster.tick("a", 1)
    assert cluster["a"].now_ms - sent_ms == LEASE_MS and not is_read_immediate(cluster, "no more")


def test_lease_requires_majority():
    cluster = cluster_led_by_a()
    cluster.isolated = {"b"}
    cluster.run(200)
    assert is_read_immediate(cluster, "with c")
    cluster.isolated = {"b", "c"}
    cluster.run(120)
    assert not is_read_immediate(cluster, "alone")


def test_attempted_transfer_disables_lease_for_term():
    cluster = cluster_led_by_a()
    cluster.isolated = {"c"}
    cluster.dispatch("a", TransferLeadership("c"))
    cluster.run(400)
    assert cluster.leaders == ["a"], "the transfer must have been aborted"
    assert not is_read_immediate(cluster, "r")
    cluster.deliver()
    assert cluster.effects_of("a", ReadReady)[-1].token == "r", "the read must be confirmed by its own heartbeat"


def test_restarted_member_withholds_vote_for_election_timeout():
    cluster = cluster_led_by_a()
    cluster.isolated = {"a"}
    cluster.restart("b")
    term = cluster["c"].term
    request = RequestVote("c", term + 1, cluster["c"].log.last_index, cluster["c"].log.last_term, pre=True)
    assert not is_vote_granted(cluster, "b", request)
    cluster.tick("b", 149)
    assert not is_vote_granted(cluster, "b", request)
    cluster.tick("b", 1)
    assert is_vote_granted(cluster, "b", request)


def is_vote_granted(cluster, name, request):
    """Deliver a message to a member and return whether it replies by granting a vote."""
    cluster.in_flight.clear()
    cluster.dispatch(name, Received(request))
    return any(isinstance(send.message, VoteReply) and send.message.granted for send in cluster.in_flight)


def test_newer_term_does_not_cancel_granted_lease():
    cluster = cluster_led_by_a()
    term = cluster["b"].term
    assert not is_vote_granted(cluster, "b", VoteReply("c", term + 1, granted=False, pre=True))
    assert cluster["b"].term == term + 1 and cluster["b"].leader is None
    request = RequestVote("c", term + 1, cluster["c"].log.last_index, cluster["c"].log.last_term)
    assert not is_vote_granted(cluster, "b", request)
    cluster.tick("b", 150)
    assert is_vote_granted(cluster, "b", request)


def test_forced_campaign_respects_lease():
    cluster = cluster_led_by_a()
    cluster.dispatch("b", Campaign())
    assert cluster["b"].role is Role.FOLLOWER
    cluster.isolated = {"a"}
    cluster.tick("b", 150)
    cluster.tick("c", 150)
    cluster.dispatch("b", Campaign())
    cluster.deliver()
    assert cluster["b"].role is Role.LEADER


def test_lease_expires_before_new_leader_is_elected():
    cluster = cluster_led_by_a()
    cluster.isolated = {"a"}
    for _ in range(100):
        cluster.run(10)
        others = [name for name in cluster.leaders if name != "a"]
        if others:
            cluster.dispatch(others[0], Propose(b"x", "x"))
            break
    assert others and not is_read_immediate(cluster, "r")
    cluster.run(400)
    assert [effect.token for effect in cluster.effects_of("a", Reject)] == ["r"]
