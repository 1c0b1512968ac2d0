"""Tests for Raft membership changes through joint consensus."""

import pytest

from flurm.raft.effects import Commit, ConfigurationChanged, Reject, RejectReason, SteppedDown
from flurm.raft.events import AppendFailed, Campaign, ChangeMembership, FailureKind, Propose, Recovered
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Role
from flurm.raft.server import RaftServer
from tests.support.raft.cluster import RaftCluster


def cluster_led_by_a(voters="abc", learners="", others=""):
    cluster = RaftCluster(voters, learners, others)
    cluster.elect("a")
    return cluster


def change_membership(cluster, voters, learners="", name="a", addresses=None):
    return cluster.dispatch(name, ChangeMembership(tuple(voters), tuple(learners), addresses or {}, token="change"))


def configuration_history(cluster, name):
    """Return (voters, learners, outgoing voters) for each configuration that a member has adopted."""
    return [
        (c.configuration.voters, c.configuration.learners, c.configuration.outgoing)
        for c in configuration_changes(cluster, name)
    ]


def configuration_changes(cluster, name):
    return cluster.effects_of(name, ConfigurationChanged)


def change_results(cluster, name="a"):
    """Return the reason for each rejected membership change, followed by True for each committed one."""
    reasons = [reject.reason for reject in cluster.effects_of(name, Reject) if reject.token == "change"]
    return reasons + [True for commit in cluster.effects_of(name, Commit) if "change" in commit.tokens]


def test_new_voter_goes_through_learner_and_joint_configuration():
    cluster = cluster_led_by_a(others="d")
    cluster.propose("a", b"x")
    change_membership(cluster, "abcd")
    cluster.run(1_000)
    old, new = tuple("abc"), tuple("abcd")
    assert configuration_history(cluster, "a") == [(old, ("d",), ()), (new, (), old), (new, (), ())]
    assert change_results(cluster) == [True]
    assert {host.server.configuration.voters for host in cluster.hosts.values()} == {new}
    assert cluster.hosts["d"].commands == [b"x"]


def test_a_cluster_of_one_becomes_one_of_three_and_back():
    cluster = cluster_led_by_a("a", others="bc")
    cluster.propose("a", b"x")
    change_membership(cluster, "abc")
    cluster.run(1_000)
    assert [host.commands for host in cluster.hosts.values()] == [[b"x"]] * 3
    change_membership(cluster, "a")
    cluster.run(500)
    assert change_results(cluster) == [True, True]
    cluster.isolated = {"b", "c"}
    cluster.propose("a", b"y")
    assert cluster.hosts["a"].commands == [b"x", b"y"] and cluster["a"].alone


@pytest.mark.parametrize("unreachable", ["bc", "de"])
def test_joint_configuration_needs_both_majorities(unreachable):
    cluster = cluster_led_by_a("abc", learners="de")
    cluster.run(100)
    cluster.isolated = set(unreachable)
    change_membership(cluster, "ade")
    cluster.run(120)
    assert cluster["a"].configuration.outgoing == tuple("abc") and change_results(cluster) == []
    cluster.isolated = set()
    cluster.run(500)
    assert change_results(cluster) == [True]


def test_removed_leader_completes_change_and_transfers_leadership():
    cluster = cluster_led_by_a("abc")
    change_membership(cluster, "bc")
    cluster.run(100)
    assert change_results(cluster) == [True] and cluster.effects_of("a", SteppedDown)
    assert cluster.leaders in (["b"], ["c"]), "without waiting for an election timeout"
    cluster.run(2_000)
    assert cluster["a"].role is Role.FOLLOWER and cluster["b"].term == 2


def test_rewriting_membership_is_ignored_if_outdated():
    cluster = cluster_led_by_a("abc")
    cluster.dispatch("a", ChangeMembership(tuple("abc"), repeats=True))
    cluster.run(100)
    assert all(cluster[name].status().has_stored_members for name in "abc")
    change_membership(cluster, "ab")
    cluster.run(100)
    cluster.dispatch("a", ChangeMembership(tuple("abc"), repeats=True))
    cluster.run(100)
    assert cluster["a"].configuration.members == {"a", "b"}


def test_removed_follower_learns_of_removal_and_does_not_disrupt():
    cluster = cluster_led_by_a("abc")
    change_membership(cluster, "ab")
    cluster.run(3_000)
    assert cluster["c"].configuration.voters == ("a", "b")
    assert cluster.leaders == ["a"] and cluster["a"].term == 1
    assert "c" not in cluster["a"].progress


def test_member_removed_while_isolated_does_not_disrupt():
    cluster = cluster_led_by_a("abc")
    cluster.isolated = {"c"}
    change_membership(cluster, "ab")
    cluster.run(3_000)
    cluster.isolated = set()
    cluster.run(3_000)
    assert cluster.leaders == ["a"] and cluster["a"].term == 1


def test_learner_only_change_needs_one_entry():
    cluster = cluster_led_by_a("abc", others="d")
    change_membership(cluster, "abc", "d")
    cluster.run(200)
    assert configuration_history(cluster, "a") == [(tuple("abc"), ("d",), ())]
    assert change_results(cluster) == [True]


def test_a_voter_can_become_a_learner():
    cluster = cluster_led_by_a("abc")
    change_membership(cluster, "ab", "c")
    cluster.run(300)
    cluster.propose("a", b"x")
    cluster.run(100)
    assert cluster.hosts["c"].commands == [b"x"] and cluster["a"].configuration.learners == ("c",)


def test_adding_unresponsive_voter_is_aborted():
    cluster = cluster_led_by_a("abc", others="d")
    cluster.isolated = {"d"}
    change_membership(cluster, "abcd")
    cluster.run(1_000)
    assert change_results(cluster) == []
    cluster.run(20_000)
    assert change_results(cluster) == [RejectReason.SILENT]
    assert cluster["a"].configuration == Configuration(tuple("abc"))


def test_adding_voter_is_aborted_if_catch_up_times_out():
    cluster = cluster_led_by_a("abc", others="d")
    for _ in range(200):
        cluster.propose("a", b"x")
    cluster.run(100)
    change_membership(cluster, "abcd")
    while cluster["a"].progress.get("d") is None or cluster["a"].progress["d"].supported_versions is None:
        cluster.deliver(1)
    cluster.isolated = {"d"}
    cluster.run(30_000)
    assert change_results(cluster) == []
    cluster.run(31_000)
    (rejection,) = [reject for reject in cluster.effects_of("a", Reject) if reject.token == "change"]
    assert rejection.detail == "membership change aborted: d did not catch up with the Raft log within 60000 ms"
    assert cluster["a"].configuration == Configuration(tuple("abc"))
    change_membership(cluster, "ab")
    cluster.run(300)
    assert True in change_results(cluster), "the next membership change must succeed"


def test_new_leader_completes_joint_configuration():
    cluster = cluster_led_by_a("abc", learners="d")
    cluster.run(100)
    change_membership(cluster, "bcd")
    cluster.deliver(1)
    cluster.in_flight.clear()
    cluster.isolated = {"a"}
    cluster.run(2_000)
    (second,) = [name for name in cluster.leaders if name != "a"]
    assert cluster[second].configuration == Configuration(tuple("bcd"))
    assert change_results(cluster) == [RejectReason.LEADERSHIP_LOST]


def test_truncated_configuration_entry_is_reverted():
    cluster = cluster_led_by_a("abc", learners="d")
    cluster.run(100)
    cluster.isolated = {"a"}
    change_membership(cluster, "abcd")
    assert cluster["a"].configuration.outgoing
    cluster.run(1_000)
    cluster.isolated = set()
    cluster.run(500)
    assert cluster["a"].configuration == Configuration(tuple("abc"), ("d",))
    assert configuration_changes(cluster, "a")[-1].configuration == Configuration(tuple("abc"), ("d",))


def test_only_one_change_at_a_time():
    cluster = cluster_led_by_a("abc", others="d")
    change_membership(cluster, "abcd")
    (rejection,) = change_membership(cluster, "ab")
    assert rejection.reason is RejectReason.BUSY and rejection.detail == "another membership change is in progress"


@pytest.mark.parametrize(
    ("voters", "learners", "addresses", "detail"),
    [
        ("", "a", {}, "a cluster needs at least one voter (a controller that votes in Raft elections)"),
        ("aab", "", {}, "a cluster member is listed twice"),
        ("ab", "b", {}, "b cannot be voter and learner at once (a learner is a non-voting controller)"),
        (
            "ab",
            "",
            {"z": "z:1"},
            "z has an address and is neither voter nor learner (non-voting controller) in the new Raft membership",
        ),
        ("abd", "", {"a": "a:1", "b": "b:1"}, "the address of controller d is unknown: specify it"),
        ("cab", "", {}, "the cluster already has these members"),
        (["a", ""], "", {}, "invalid list of controllers: a member needs a name"),
    ],
)
def test_invalid_membership_is_rejected_with_detail(voters, learners, addresses, detail):
    cluster = cluster_led_by_a("abc")
    (rejection,) = change_membership(cluster, voters, learners, addresses=addresses)
    assert (rejection.reason, rejection.detail) == (RejectReason.INVALID, detail)
    assert configuration_changes(cluster, "a") == []


def test_follower_and_leader_without_commit_in_term_reject_change():
    cluster = cluster_led_by_a("abc")
    (rejection,) = change_membership(cluster, "ab", name="b")
    assert (rejection.reason, rejection.leader) == (RejectReason.NOT_LEADER, "a")
    cluster = RaftCluster("abc")
    cluster.dispatch("a", Campaign())
    cluster.deliver(2)
    (rejection,) = change_membership(cluster, "ab")
    assert cluster.leaders == ["a"] and rejection.reason is RejectReason.BUSY


def test_logged_configuration_overrides_initial_one_on_restart():
    configuration = Configuration(("a", "b"))
    change = Entry(1, 1, EntryKind.CONFIGURATION, configuration.encode())
    server = RaftServer("a", Configuration(("a",)))
    assert ConfigurationChanged(configuration) in server.handle(Recovered(HardState(1), entries=(change,)))
    assert server.role is Role.FOLLOWER and server.voters == {"a", "b"}


def test_a_snapshot_remembers_the_configuration_at_its_end():
    cluster = cluster_led_by_a("abc", others="d")
    before = cluster["a"].commit_index
    change_membership(cluster, "abc", "d")
    cluster.run(200)
    assert cluster["a"].configuration_at(before) == Configuration(tuple("abc"))
    assert cluster["a"].configuration_at(before + 1) == Configuration(tuple("abc"), ("d",))
    server = RaftServer("a", Configuration(("a",)))
    server.handle(Recovered(HardState(1), 5, 1, (), Configuration(("a", "b"))))
    assert server.voters == {"a", "b"}


def test_single_member_stays_alone_if_change_cannot_be_stored():
    cluster = cluster_led_by_a("a", others="b")
    cluster.hosts["a"].stall_storage()
    change_membership(cluster, "ab")
    cluster.hosts["a"].take_stalled_replies()
    cluster.hosts["a"].disk.pop()
    cluster.dispatch("a", AppendFailed(1, FailureKind.FULL, "no space"))
    assert change_results(cluster) == [RejectReason.LEADERSHIP_LOST]
    cluster.run(100)
    cluster.dispatch("a", Propose(b"x"))
    assert cluster.hosts["a"].commands == [b"x"] and cluster["a"].alone


def test_member_campaigns_while_its_removal_is_uncommitted():
    """Found by simulation: only removed members had the final entry, so the others could not win."""
    initial, final = Configuration(tuple("abcd")), Configuration(("b",))
    joint = Configuration(("b",), outgoing=tuple("abcd"))
    entries = [Entry(i, 1, EntryKind.CONFIGURATION, c.encode()) for i, c in ((1, initial), (2, joint), (3, final))]
    cluster = RaftCluster("abcd")
    for name, entry_count in (("a", 3), ("b", 2), ("c", 2), ("d", 3)):
        cluster.hosts[name].disk, cluster.hosts[name].hard_state = entries[:entry_count], HardState(1)
        cluster.restart(name)
    cluster.run(2_000)
    assert cluster.leaders == ["b"] and cluster["b"].configuration == final
    assert cluster["b"].commit_index > 3


def test_sole_remaining_leader_does_not_reuse_replicated_indexes():
    """Found by simulation: the removed member was still sent entries that the leader then failed to store."""
    cluster = cluster_led_by_a("ab")
    change_membership(cluster, "a")
    cluster.run(20)
    assert cluster["a"].alone and "b" in cluster["a"].progress
    last = cluster["a"].log.last_index
    cluster.hosts["a"].stall_storage()
    cluster.propose("a", b"x")
    cluster.deliver()
    cluster.hosts["a"].take_stalled_replies()
    cluster.hosts["a"].disk.pop()
    assert cluster.dispatch("a", AppendFailed(last, FailureKind.FULL, "no space"))[0] == SteppedDown(1, None)
    cluster.run(100)
    cluster.propose("a", b"y")
    assert cluster.hosts["a"].commands == [b"y"] and cluster["a"].term == 2
