"""A damaged or rolled-back disk neither elects a leader that lacks committed entries nor overwrites them."""

import pytest

from flurm.raft import events as v
from flurm.raft.messages import RequestVote
from flurm.raft.records import Hints
from flurm.storage.rejoin import without_vote
from tests.support.raft.wipeable import PAST_TIMEOUT_MS, cluster_led_by_a, cluster_with_entry_missing_on_c


def damage_last_entry(cluster, name):
    disk, hard_state, _ = cluster.copy_disk(name)
    cluster.restart_from(name, disk[:-1], without_vote(hard_state, name, "new", 0, disk[-1].index), Hints())


def restart(cluster, name):
    cluster.restart_from(name, *cluster.copy_disk(name))


def payloads(cluster, name):
    return [entry.payload for entry in cluster.hosts[name].disk if entry.payload.startswith(b"job")]


def test_member_with_a_damaged_entry_does_not_elect_a_peer_without_it():
    cluster = cluster_with_entry_missing_on_c()
    cluster.isolated = {"a"}
    damage_last_entry(cluster, "b")
    cluster.run(PAST_TIMEOUT_MS)
    assert (cluster.leaders, cluster.not_voting()) == ([], "b")
    cluster.isolated = set()
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster.not_voting() == ""
    assert [host.commands for host in cluster.hosts.values()] == [[b"job"]] * 3


def test_one_intact_peer_is_enough_to_recover_a_damaged_entry():
    cluster = cluster_with_entry_missing_on_c()
    restart(cluster, "a")
    damage_last_entry(cluster, "b")
    cluster.run(1_000)
    assert (cluster.leaders, cluster.not_voting(), cluster.hosts["b"].commands) == (["a"], "", [b"job"])


def test_cluster_waits_for_an_operator_if_every_copy_of_an_entry_is_damaged():
    cluster = cluster_with_entry_missing_on_c()
    cluster.isolated = set()
    for name in "ab":
        damage_last_entry(cluster, name)
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster.leaders == []
    assert "flurm storage accept-loss" in cluster["b"].status().not_voting


@pytest.mark.parametrize("candidate", "bc")
def test_rolled_back_member_gives_up_its_vote_if_a_follower_knows_better(candidate):
    cluster = cluster_led_by_a()
    copy = cluster.copy_disk("b")
    cluster.commit(b"job 1")
    cluster.isolated = {"c"}
    cluster.commit(b"job 2")
    cluster.isolated = {"a"}
    cluster.restart_from("b", *copy)
    restart(cluster, "c")
    cluster.dispatch(candidate, v.Campaign())
    cluster.run(PAST_TIMEOUT_MS)
    assert (cluster.leaders, cluster.not_voting()) == ([], "b")
    assert cluster["b"].status().rollback.startswith("c knows that this controller had stored")
    cluster.isolated = set()
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster.not_voting() == ""
    assert [host.commands for host in cluster.hosts.values()] == [[b"job 1", b"job 2"]] * 3


def test_running_leader_tells_a_member_that_it_was_rolled_back():
    cluster = cluster_led_by_a()
    copy = cluster.copy_disk("b")
    cluster.commit(b"job")
    cluster.restart_from("b", *copy)
    cluster.run(500)
    assert cluster["b"].status().rollback.startswith("a knows")
    assert (cluster.not_voting(), cluster.hosts["b"].commands) == ("", [b"job"])


@pytest.mark.parametrize("later_jobs", [0, 5])
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("repeats_term", [False, True])
def test_member_keeps_committed_entries_that_the_leader_lacks(repeats_term, has_snapshot, later_jobs):
    cluster = cluster_led_by_a()
    copy = cluster.copy_disk("b")
    cluster.isolated = {"c"}
    if repeats_term:
        restart(cluster, "a")
        cluster.elect("a")
    cluster.commit(b"job 1", b"job 2", b"job 3")
    if has_snapshot:
        cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated = {"a"}
    restart(cluster, "a")
    before = list(cluster.hosts["a"].disk), cluster.hosts["a"].snapshot
    cluster.restart_from("b", *copy)
    cluster.elect("b")
    assert (cluster["b"].term == cluster["a"].term) == repeats_term
    cluster.commit(*[b"later"] * later_jobs)
    cluster.isolated = set()
    cluster.run(PAST_TIMEOUT_MS)
    status = cluster["a"].status()
    assert (status.has_conflict, status.leader, cluster.leaders) == (True, None, ["b"])
    assert "accept-loss" in status.not_voting
    assert (cluster.hosts["a"].disk, cluster.hosts["a"].snapshot) == before


@pytest.mark.parametrize("later_jobs", [0, 2, 9])
def test_member_acknowledges_no_entry_of_a_leader_that_lacks_its_snapshot(later_jobs):
    cluster = cluster_led_by_a()
    copies = {name: cluster.copy_disk(name) for name in "bc"}
    cluster.commit(b"job 1", b"job 2", b"job 3", b"job 4")
    restart(cluster, "a")
    cluster.elect("a")
    cluster.dispatch("a", cluster.snapshot("a"))
    cluster.isolated = {"a"}
    restart(cluster, "a")
    for name, copy in copies.items():
        cluster.restart_from(name, *copy)
    for _ in range(2):  # The leader's first message then names an entry of the snapshot's term, which tells nothing.
        restart(cluster, "b")
        cluster.elect("b")
    cluster.commit(*[b"later"] * later_jobs)
    cluster.run(PAST_TIMEOUT_MS)
    restart(cluster, "a")  # Its own campaign would tell the others that they were rolled back.
    cluster.isolated = set()
    cluster.run(PAST_TIMEOUT_MS)
    assert cluster["a"].status().has_conflict
    assert cluster["b"].log.term_at(cluster["b"].progress["a"].match_index) != cluster["b"].term


def test_uncommitted_entries_are_still_overwritten():
    cluster = cluster_led_by_a()
    cluster.isolated = {"a"}
    cluster.propose("a", b"job 1")
    restart(cluster, "a")
    cluster.elect("b")
    cluster.commit(b"job 2")
    cluster.isolated = set()
    cluster.run(500)
    assert (cluster.not_voting(), payloads(cluster, "a")) == ("", [b"job 2"])


def test_only_voter_ignores_what_a_former_member_remembers():
    cluster = cluster_led_by_a("a", learners="b")
    cluster.dispatch("a", v.Received(RequestVote("b", 1, 0, 0, pre=True, stored={"a": 99})))
    assert (cluster.leaders, cluster.not_voting()) == (["a"], "")
