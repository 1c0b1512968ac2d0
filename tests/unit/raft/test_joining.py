"""A member with new storage does not vote until it has caught up."""

from flurm.raft import effects as e
from flurm.raft import events as v
from flurm.raft.messages import ProbeReply, RequestVote, VoteReply
from flurm.raft.records import Configuration, StorageState
from tests.support.raft.wipeable import (
    PAST_TIMEOUT_MS,
    WipeableCluster,
    cluster_led_by_a,
    cluster_with_entry_missing_on_c,
)


def assert_entry_survives_outage_of_a(cluster):
    cluster.isolated = {"a"}
    cluster.run(PAST_TIMEOUT_MS)
    assert (cluster.leaders, cluster.not_voting()) == ([], "b")
    cluster.isolated = set()
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster.not_voting() == ""
    assert [host.commands for host in cluster.hosts.values()] == [[b"job"]] * 3


def test_wiped_member_does_not_elect_a_stale_peer():
    cluster = cluster_with_entry_missing_on_c()
    cluster.wipe("b")
    assert_entry_survives_outage_of_a(cluster)


def test_member_whose_log_was_deleted_does_not_vote():
    cluster = cluster_with_entry_missing_on_c()
    cluster.hosts["b"].disk = []
    cluster.restart("b")
    assert_entry_survives_outage_of_a(cluster)


def test_member_with_a_copy_of_a_peers_storage_does_not_vote():
    cluster = cluster_with_entry_missing_on_c()
    cluster.hosts["b"].disk, cluster.hosts["b"].hard_state = cluster.hosts["c"].disk, cluster.hosts["c"].hard_state
    cluster.restart("b")
    assert_entry_survives_outage_of_a(cluster)


def test_restart_while_catching_up_does_not_restore_the_vote():
    cluster = cluster_with_entry_missing_on_c()
    cluster.wipe("b")
    cluster.isolated = set()
    cluster.deliver()
    cluster.isolated = {"c"}
    cluster.tick("a", 50)
    for _ in range(20):
        if not cluster.hosts["b"].disk:
            cluster.deliver(rounds=1)
    assert 0 < len(cluster.hosts["b"].disk) < len(cluster.hosts["a"].disk)
    cluster.restart("b")
    assert_entry_survives_outage_of_a(cluster)


def test_wiped_member_catches_up_from_a_snapshot_and_votes_after_a_restart():
    cluster = cluster_with_entry_missing_on_c()
    cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated = set()
    cluster.wipe("b")
    cluster.run(1_000)
    assert cluster.effects_of("b", e.Restore)
    cluster.isolated = {"a"}
    cluster.restart("b")
    cluster.run(2_000)
    assert cluster.leaders in (["b"], ["c"])


def test_wiped_member_does_not_help_a_deposed_leader_to_commit():
    cluster = cluster_led_by_a()
    cluster.isolated = {"a"}
    cluster.dispatch("c", v.Campaign())
    cluster.deliver()
    assert cluster.leaders == ["a", "c"]
    cluster.isolated = {"c"}
    cluster.wipe("b")
    cluster.propose("a", b"stale")
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster.hosts["a"].commands == []


def test_member_casts_no_second_vote_in_the_term_in_which_it_rejoined():
    cluster = cluster_led_by_a()
    cluster.wipe("b")
    cluster.run(200)
    term = cluster["a"].term
    effects = cluster.dispatch("b", v.Received(RequestVote("c", term, 99, term, transfer=True)))
    assert effects == [e.Send("c", VoteReply("b", term, granted=False))]


def test_replies_to_the_probes_of_a_lost_disk_are_ignored():
    cluster = cluster_led_by_a()
    cluster.wipe("b")
    for name in "ac":
        cluster.dispatch("b", v.Received(ProbeReply(name, 0, "1/0", StorageState.JOINING, 0, Configuration())))
    assert cluster.not_voting() == "b"


def test_wiped_majority_that_has_seen_a_survivor_never_starts_a_new_cluster():
    cluster = cluster_led_by_a()
    cluster.restart("a")
    cluster.wipe("b")
    cluster.wipe("c")
    cluster.run(PAST_TIMEOUT_MS)
    cluster.isolated = {"a"}
    for name in "bc":
        cluster.restart(name)
        cluster.dispatch(name, v.Campaign())
    cluster.run(PAST_TIMEOUT_MS)
    assert (cluster.leaders, cluster.not_voting()) == ([], "bc")
    assert "restore a backup" in cluster["b"].status().not_voting


def test_one_of_five_rejoins_while_another_is_down_but_only_after_the_timeout():
    cluster = cluster_led_by_a("abcde")
    cluster.isolated = {"e"}
    cluster.wipe("b")
    cluster.run(1_000)
    assert "no reply from e" in cluster["b"].status().not_voting
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster.not_voting() == ""


def test_cluster_of_two_recovers_from_one_wiped_disk():
    cluster = cluster_led_by_a("ab")
    cluster.commit(b"job")
    cluster.restart("a")
    cluster.wipe("b")
    cluster.run(1_000)
    assert (cluster.not_voting(), cluster.hosts["b"].commands) == ("", [b"job"])


def test_bootstrap_does_not_wait_when_all_initial_members_are_up():
    cluster = WipeableCluster("abc")
    cluster.run(400)
    assert (len(cluster.leaders), cluster.not_voting()) == (1, "")


def test_majority_bootstraps_and_the_late_member_votes_once_it_has_caught_up():
    cluster = WipeableCluster("abc")
    cluster.isolated = {"c"}
    cluster.run(PAST_TIMEOUT_MS)
    cluster.commit(b"job")
    assert cluster.not_voting() == "c"
    cluster.isolated = set()
    cluster.run(200)
    cluster.isolated = set(cluster.leaders)
    cluster.run(2_000)
    cluster.commit(b"next")
    assert cluster.hosts["c"].commands == [b"job", b"next"]


def test_member_is_added_while_another_is_down():
    cluster = cluster_led_by_a(others="d")
    cluster.isolated = {"c"}
    cluster.restart("d")
    cluster.dispatch("a", v.ChangeMembership(tuple("abcd")))
    cluster.run(500)
    assert (cluster["a"].configuration, cluster.not_voting()) == (Configuration(tuple("abcd")), "")


def test_storage_of_an_earlier_release_votes_at_once_and_gets_an_identity():
    cluster = cluster_led_by_a(legacy="abc")
    cluster.legacy, cluster.isolated = "", {"a"}
    cluster.restart("b")
    cluster.restart("c")
    cluster.run(1_000)
    assert cluster.leaders in (["b"], ["c"])
    assert cluster.hosts["b"].hard_state.identity.state is StorageState.MEMBER
