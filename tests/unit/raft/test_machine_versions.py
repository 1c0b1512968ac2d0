"""The leader switches the state machine version once every member supports the new one."""

from flurm.raft.effects import Reject
from flurm.raft.events import AppendFailed, ChangeMembership, FailureKind, MachineKnown, Propose
from flurm.raft.records import Entry, EntryKind
from tests.support.raft.cluster import RaftCluster


def cluster_led_by_a(voters="abc", learners="", others="", newest=1):
    """Build a cluster at machine version 1 whose members support versions 1 to `newest`."""
    cluster = RaftCluster(voters, learners, others)
    for name in cluster.hosts:
        announce_versions(cluster, name, newest)
    cluster.elect("a")
    return cluster


def announce_versions(cluster, name, newest, active=1, oldest=1):
    """Set the active machine version and the supported range on one member."""
    cluster.dispatch(name, MachineKnown(active, (oldest, newest)))


def applied_versions(cluster, name="a"):
    """Return the version switches that a member has applied."""
    return [int(entry.payload) for entry in cluster.hosts[name].applied if entry.kind is EntryKind.MACHINE_VERSION]


def membership_errors(cluster, name="a"):
    return [reject.detail for reject in cluster.effects_of(name, Reject) if reject.token == "change"]


def set_voters(cluster, *voters):
    cluster.dispatch("a", ChangeMembership(voters, token="change"))
    cluster.run(1_000)


def test_version_switches_once_all_members_support_it():
    cluster = cluster_led_by_a()
    for name in "abc":
        cluster.run(500)
        assert applied_versions(cluster) == []
        announce_versions(cluster, name, newest=2)
    cluster.run(500)
    assert [applied_versions(cluster, name) for name in "abc"] == [[2], [2], [2]]


def test_switch_goes_to_highest_common_version():
    cluster = cluster_led_by_a(newest=4)
    assert applied_versions(cluster) == [4]
    cluster = cluster_led_by_a()
    announce_versions(cluster, "b", newest=3)
    announce_versions(cluster, "c", newest=2)
    announce_versions(cluster, "a", newest=9)
    cluster.run(500)
    assert applied_versions(cluster) == [2]


def test_learners_must_support_new_version():
    cluster = cluster_led_by_a("abc", learners="d")
    for name in "abc":
        announce_versions(cluster, name, newest=2)
    cluster.run(500)
    assert applied_versions(cluster) == []
    announce_versions(cluster, "d", newest=2)
    cluster.run(500)
    assert applied_versions(cluster, "d") == [2]


def test_unresponsive_member_blocks_switch():
    cluster = cluster_led_by_a()
    announce_versions(cluster, "b", newest=2)
    announce_versions(cluster, "c", newest=2)
    cluster.run(200)
    cluster.isolated = {"c"}
    cluster.run(1_000)
    announce_versions(cluster, "a", newest=2)
    cluster.run(500)
    assert applied_versions(cluster) == []
    cluster.isolated = set()
    cluster.run(500)
    assert applied_versions(cluster) == [2]


def test_required_version_needs_only_a_majority():
    cluster = RaftCluster("abc")
    cluster.dispatch("a", MachineKnown(1, (1, 3), required=2))
    cluster.elect("a")
    cluster.isolated = {"c"}
    cluster.run(500)
    assert applied_versions(cluster) == []
    announce_versions(cluster, "b", newest=3)
    cluster.run(500)
    assert applied_versions(cluster) == [2]


def test_new_leader_does_not_reuse_old_version_reports():
    cluster = cluster_led_by_a()
    for name in "bc":
        announce_versions(cluster, name, newest=2)
    cluster.run(200)
    announce_versions(cluster, "c", newest=1)
    cluster.elect("b")
    announce_versions(cluster, "a", newest=2)
    cluster.run(500)
    assert applied_versions(cluster, "b") == []


def test_switch_is_appended_once_while_application_is_pending():
    cluster = cluster_led_by_a(newest=2)
    for _ in range(20):
        cluster.run(100)
    assert applied_versions(cluster) == [2], "the version switch must be appended only once"
    announce_versions(cluster, "a", newest=2, active=2)
    cluster.run(500)
    assert applied_versions(cluster) == [2]


def test_new_leader_repeats_uncommitted_switch():
    cluster = cluster_led_by_a()
    for name in "bc":
        announce_versions(cluster, name, newest=2)
    cluster.run(200)
    cluster.isolated = {"a"}
    announce_versions(cluster, "a", newest=2)
    assert cluster.hosts["a"].disk[-1].kind is EntryKind.MACHINE_VERSION
    cluster.run(2_000)
    (leader,) = [name for name in cluster.leaders if name != "a"]
    assert applied_versions(cluster, leader) == []
    cluster.isolated = set()
    cluster.run(1_000)
    assert [applied_versions(cluster, name) for name in "abc"] == [[2], [2], [2]]


def test_no_switch_while_active_version_is_unknown():
    cluster = RaftCluster("abc")
    for name in "abc":
        announce_versions(cluster, name, newest=2, active=0)
    cluster.elect("a")
    cluster.run(500)
    assert applied_versions(cluster) == []


def test_no_switch_without_common_version():
    cluster = cluster_led_by_a()
    for name, oldest in (("b", 1), ("c", 3), ("a", 1)):
        announce_versions(cluster, name, newest=2 if name != "c" else 4, oldest=oldest)
    cluster.run(500)
    assert applied_versions(cluster) == []


def test_single_member_switches_alone():
    cluster = RaftCluster("a")
    announce_versions(cluster, "a", newest=2)
    cluster.run(500)
    assert applied_versions(cluster) == [2]


def test_switch_is_retried_after_append_failure():
    cluster = RaftCluster("a")
    cluster.run(100)
    cluster.hosts["a"].stall_storage()
    announce_versions(cluster, "a", newest=2)
    last = cluster["a"].durable_index
    cluster.hosts["a"].take_stalled_replies()
    cluster.hosts["a"].disk.pop()
    cluster.dispatch("a", AppendFailed(last, FailureKind.FULL, "no room"))
    cluster.run(500)
    assert applied_versions(cluster) == [2]


def test_new_member_without_active_version_is_rejected_with_reason():
    cluster = cluster_led_by_a(newest=2, others="d")
    announce_versions(cluster, "d", newest=1)
    for name in "abc":
        announce_versions(cluster, name, newest=2, active=2)
    set_voters(cluster, *"abcd")
    assert membership_errors(cluster) == [
        "membership change aborted: the cluster's state machine is at version 2, "
        "but d supports versions 1 to 1: upgrade that controller first"
    ]
    assert cluster["a"].configuration.members == set("abc")
    announce_versions(cluster, "d", newest=2)
    set_voters(cluster, *"abcd")
    assert cluster["a"].configuration.voters == tuple("abcd")


def test_learner_without_active_version_is_not_promoted():
    cluster = cluster_led_by_a(newest=2, learners="d")
    announce_versions(cluster, "d", newest=1)
    for name in "abc":
        announce_versions(cluster, name, newest=2, active=2)
    cluster.run(500)
    set_voters(cluster, *"abcd")
    assert "d supports versions 1 to 1" in membership_errors(cluster)[0]
    assert cluster["a"].configuration.learners == ("d",)


def test_no_switch_during_membership_change():
    cluster = cluster_led_by_a(others="d")
    announce_versions(cluster, "d", newest=1)
    cluster.isolated = {"d"}
    cluster.dispatch("a", ChangeMembership(tuple("abcd"), token="change"))
    for name in "abc":
        announce_versions(cluster, name, newest=2)
    cluster.run(500)
    assert applied_versions(cluster) == []
    cluster.isolated = set()
    cluster.run(1_000)
    assert cluster["a"].configuration.voters == tuple("abcd")
    assert applied_versions(cluster) == []


def test_switch_is_ordered_with_commands_in_log():
    cluster = cluster_led_by_a(newest=2)
    cluster.dispatch("a", Propose(b"x", "x"))
    cluster.deliver()
    assert [entry.kind for entry in cluster.hosts["a"].applied] == [
        EntryKind.NOOP, EntryKind.MACHINE_VERSION, EntryKind.COMMAND,
    ]  # fmt: skip
    assert cluster.hosts["a"].applied[1] == Entry(2, cluster["a"].term, EntryKind.MACHINE_VERSION, b"2")
