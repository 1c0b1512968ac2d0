"""Election timeouts on slow hosts: when they grow, when they do not, and what they must leave unchanged."""

import pytest

from flurm.raft import effects as e
from flurm.raft import events as v
from flurm.raft.backoff import GROWTH, HALF_LIFE_MS, Backoff
from flurm.raft.limits import Timing
from flurm.raft.records import Role
from tests.support.raft.cluster import RaftCluster


def cluster_led_by_a(factor=1.0, others="", **timing):
    cluster = RaftCluster("abc", others=others, timing=Timing(**timing))
    cluster.run(150 if timing else 0)
    cluster.elect("a")
    for name in "abc":
        cluster[name].backoff.factor = factor
    return cluster


def stall(cluster, name, duration_ms):
    cluster.dispatch(name, v.Tick(cluster[name].now_ms + duration_ms, stalled_ms=duration_ms))


def test_factor_grows_in_steps_up_to_a_limit_and_decays():
    backoff, timeouts_ms = Backoff(Timing()), []
    for delay_ms in (50, 10**6, 10**6, 10**6, 10**6):
        backoff.record_delay(delay_ms)
        timeouts_ms.append(backoff.extend(300))
    for half_lives in (1, 5):
        backoff.decay(half_lives * HALF_LIFE_MS)
        timeouts_ms.append(backoff.extend(300))
    assert timeouts_ms == [300, 900, 2700, 6000, 6000, 3000, 300]


def test_suspended_members_keep_their_leader():
    cluster = cluster_led_by_a()
    for name in "bca":
        stall(cluster, name, 3_600_000)
    assert [cluster[name].leader for name in "abc"] == ["a"] * 3


def test_late_heartbeat_extends_the_timeout():
    cluster = cluster_led_by_a()
    for name in "ba":
        cluster.tick(name, 130)
    cluster.deliver()
    assert cluster["b"].backoff.factor > 2


def test_lost_heartbeats_do_not_extend_the_timeout():
    cluster = cluster_led_by_a()
    cluster.isolated = {"b"}
    cluster.run(2000)
    cluster.isolated = set()
    cluster.run(100)
    assert [cluster[name].backoff.factor for name in "abc"] == [1, 1, 1]


def test_members_back_off_if_the_replaced_leader_was_alive():
    cluster = cluster_led_by_a()
    slow_host = cluster.hosts.pop("a")
    cluster.run(1000)
    cluster.hosts["a"] = slow_host
    stall(cluster, "a", 1000)
    cluster.deliver()
    assert [cluster[name].backoff.factor for name in "abc"] == [GROWTH] * 3


def test_backoff_is_ignored_once_the_leader_is_known_to_be_down():
    cluster = cluster_led_by_a(factor=20)
    del cluster.hosts["a"]
    cluster.run(1000)
    assert not cluster.leaders and cluster["b"].status().is_contact_overdue
    for name in "bc":
        cluster.dispatch(name, v.Tick(cluster.now_ms, is_leader_down=True))
    cluster.run(300)
    assert cluster.leaders


def test_isolated_leader_still_steps_down():
    cluster = cluster_led_by_a(factor=20)
    cluster.isolated = {"a"}
    cluster.run(310)
    assert cluster.leaders == ["a"] and cluster["a"].status().is_contact_overdue
    cluster.run(Timing().max_election_ms)
    assert "a" not in cluster.leaders


def test_neither_backoff_nor_a_stall_extends_a_lease():
    cluster = cluster_led_by_a(factor=20, clock_drift_bound=0.1)
    cluster.dispatch("a", v.Read("before"))
    stall(cluster, "a", 150)
    cluster.dispatch("a", v.Read("after"))
    assert [read.token for read in cluster.effects_of("a", e.ReadReady)] == ["before"]


def test_follower_honors_the_lease_of_a_leader_that_seems_down():
    cluster = cluster_led_by_a(clock_drift_bound=0.1)
    cluster.dispatch("b", v.Tick(cluster.now_ms, is_leader_down=True))
    cluster.tick("c", 300)
    cluster.deliver()
    assert cluster.leaders == ["a"]


def test_votes_expire_before_a_wiped_voter_stops_waiting():
    cluster = cluster_led_by_a(factor=20)
    cluster.dispatch("b", v.Campaign())
    cluster.deliver(rounds=1)
    stall(cluster, "b", Timing().probe_timeout_ms // 2)
    cluster.deliver(rounds=1)
    assert cluster["b"].role is Role.FOLLOWER


@pytest.mark.parametrize(("factor", "is_added"), [(1, False), (20, True)])
def test_new_member_has_longer_to_answer_on_a_slow_host(factor, is_added):
    cluster = cluster_led_by_a(factor, others="d", answer_ms=500)
    cluster.isolated = {"d"}
    cluster.dispatch("a", v.ChangeMembership(tuple("abcd")))
    cluster.run(1500)
    cluster.isolated = set()
    cluster.run(200)
    assert ("d" in cluster["a"].voters) == is_added
