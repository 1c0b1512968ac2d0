"""The leader's record of data sets: versions, who sees them, and which nodes keep them."""

import random

import pytest

from flurm.core.records.cluster import Settings
from flurm.core.storage import data_sets, upkeep
from protocol import data_sets as wire
from tests.support.data_sets import DataWorld


@pytest.fixture
def world():
    return DataWorld()


def test_version_is_copied_to_exactly_one_more_node(world):
    version = world.put()
    world.settle()
    assert world.holders(version) == list(world.cluster.data_versions[version].holders) == ["n1", "n2"]


def test_single_machine_keeps_one_copy():
    world = DataWorld(nodes=1)
    version = world.put()
    world.settle()
    assert (world.holders(version), world.ask(wire.ListData()).machines) == (["n1"], 1)


def test_node_without_room_is_passed_over(world):
    world.room_bytes["n2"] = 99
    version = world.put(size=100)
    world.settle()
    assert world.holders(version) == ["n1", "n3"]


def test_node_that_fails_to_copy_leaves_it_to_another(world):
    version = world.put()
    assert world.report("n2").copy.id == version
    assert world.report("n3").copy is None
    assert world.report("n2", declined=[version]).copy is None
    assert world.report("n3").copy.id == version


def test_new_version_goes_to_the_holders_of_the_last(world):
    world.put()
    world.report("n3")
    world.settle()
    version = world.put()
    world.settle()
    assert world.holders(version) == ["n1", "n3"]


def test_copy_is_replaced_only_after_its_holder_has_stayed_away(world):
    version = world.put()
    world.settle()
    world.power_off("n1")
    world.settle()
    assert world.holders(version) == ["n1", "n2"]
    world.now_s += upkeep.AWAY_S
    world.settle()
    assert world.holders(version) == ["n1", "n2", "n3"]
    world.register("n1")
    world.settle()
    assert world.holders(version) == ["n1", "n2"]


def test_copy_that_a_node_has_lost_is_made_again(world):
    version = world.put()
    world.settle()
    world.stores["n1"].clear()
    world.settle()
    assert len(world.holders(version)) == 2


def test_report_from_before_the_upload_ended_loses_nothing(world):
    version = world.put()
    world.ask(wire.StorageReport("n1", {version: ""}, 0), "root")
    assert world.report("n1").discard == []
    assert world.cluster.data_versions[version].holders == ("n1",)


def test_copy_without_a_record_is_never_discarded(world):
    world.stores["n1"]["f" * 24] = "f" * 24
    world.settle()
    assert world.holders("f" * 24) == ["n1"]


def test_number_of_a_removed_version_is_not_used_again(world):
    world.put(), world.put()
    world.ask(wire.RemoveData("", "corpus", 2))
    world.put()
    assert world.listed() == ["alice/corpus@1", "alice/corpus@3"]


def test_same_files_make_no_new_version_unless_the_access_changes(world):
    world.put(digest="a" * 24), world.put(digest="a" * 24)
    assert world.listed() == ["alice/corpus@1"]
    world.put(digest="a" * 24, is_shared=True)
    assert world.listed("bob") == ["alice/corpus@2"]


def test_finished_upload_replaces_the_interrupted_ones(world):
    world.begin()
    assert world.listed() == ["alice/corpus@0"]
    version = world.put()
    world.settle()
    assert list(world.stores["n1"]) == list(world.cluster.data_versions) == [version]


def test_interrupted_upload_expires(world):
    world.begin()
    world.now_s += upkeep.UPLOAD_LIFETIME_S + 1
    world.settle()
    assert not world.stores["n1"]
    assert not world.cluster.data_versions


def test_removed_version_stays_until_its_last_job_ends(world):
    version = world.put(is_shared=True)
    job_id = world.sbatch("#FLURM --data corpus", "bob")
    world.ask(wire.RemoveData("", "corpus", 0))
    world.settle()
    assert (world.listed(), world.holders(version)) == ([], ["n1", "n2"])
    world.kill(job_id, user=0)
    world.settle()
    assert (world.holders(version), dict(world.cluster.data_versions)) == ([], {})


def test_holder_that_was_off_deletes_a_removed_version_when_it_returns(world):
    version = world.put()
    world.settle()
    world.power_off("n2")
    world.ask(wire.RemoveData("", "corpus", 0))
    world.settle()
    world.register("n2")
    world.settle()
    assert world.holders(version) == []


def test_others_see_only_complete_shared_versions(world):
    world.put("private"), world.put("open", is_shared=True), world.begin("next", is_shared=True)
    assert world.listed("bob") == ["alice/open@1"]


def test_another_user_changes_nothing(world):
    world.put(is_shared=True)
    upload, before = world.begin(), world.cluster.data_versions
    requests = [
        wire.RemoveData("alice", "corpus", 0),
        wire.RemoveData("", "corpus", 0),
        wire.PublishUpload(upload, upload),
        wire.BeginUpload(upload, "corpus", "n2", 1, 1, is_shared=True),
        wire.ListData(of_all_users=True),
    ]
    assert all(world.ask(request, "bob").code for request in requests)
    world.ask(wire.AbandonUpload(upload), "bob")
    assert world.cluster.data_versions == before


def test_administrator_lists_and_removes_any_data_set(world):
    world.put()
    assert [each.name for each in world.ask(wire.ListData(of_all_users=True), "root").versions] == ["corpus"]
    assert world.ask(wire.RemoveData("alice", "corpus", 0), "root") is None
    assert world.listed() == []


def test_versions_and_uploads_of_a_user_are_bounded(world, monkeypatch):
    monkeypatch.setattr(data_sets, "MAX_UPLOADS_PER_USER", 2)
    monkeypatch.setattr(data_sets, "MAX_VERSIONS_PER_USER", 3)
    for name in "abc":
        world.begin(name)
    assert world.listed() == ["alice/b@0", "alice/c@0"]
    assert "flurm data rm" in world.ask(wire.BeginUpload("f" * 24, "d", "n1", 1, 1, is_shared=False)).text
    world.begin(user="bob")


def test_cluster_under_a_slurm_conf_has_no_data_sets():
    world = DataWorld(settings=Settings())
    assert "without a slurm.conf" in world.ask(wire.ListData()).text
    assert "without a slurm.conf" in world.sbatch("#FLURM --data corpus")


@pytest.mark.parametrize("seed", range(10))
def test_name_and_number_never_come_to_mean_other_files(world, seed, monkeypatch):
    monkeypatch.setattr(data_sets, "MAX_REMEMBERED_NAMES_PER_USER", 2)
    rng, seen = random.Random(seed), set()
    for _ in range(60):
        name = rng.choice("abcd")
        if rng.random() < 0.5:
            version = world.put(name)
            label = name, world.cluster.data_versions[version].number
            assert label not in seen
            seen.add(label)
        else:
            numbers = [each.number for each in data_sets.owned_by(world.cluster, "alice", name)]
            world.ask(wire.RemoveData("", name, rng.choice([0, *numbers])))
            world.settle()
        assert len(world.cluster.removed_data.get("alice", ())) <= 2
