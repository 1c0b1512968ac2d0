"""Tests of the nodes' reports about their disks, GPUs and copies, as the cluster state keeps them."""

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.records.copies import CopyCount
from flurm.core.storage import damaged_disks
from tests.support.core.copied_job import COPIED, Lab
from tests.support.core.world import World


def report_damage(world, name, text, until_s=0):
    world.do(c.RecordDamagedDisk(name, text, until_s, now_s=world.now_s))
    return damaged_disks.describe(world.cluster, world.now_s)


def test_damage_is_shown_until_its_node_withdraws_it():
    world = World(nodes=2)
    report_damage(world, "n1", "2 files")
    assert report_damage(world, "n2", "1 file") == {"n1": "2 files", "n2": "1 file"}
    assert report_damage(world, "n1", "") == {"n2": "1 file"}


def test_damage_of_an_unknown_node_is_not_kept():
    assert report_damage(World(), "gone", "1 file") == {}


def test_damage_of_a_controller_expires():
    world = World()
    assert report_damage(world, "one", "1 file", world.now_s + 60) == {"controller one": "1 file"}
    assert damaged_disks.describe(world.cluster, world.now_s + 60) == {}
    world.now_s += 60
    report_damage(world, "two", "3 files", world.now_s + 60)
    assert list(world.cluster.damaged_controllers) == ["two"]


def test_unreleased_gpus_survive_a_snapshot():
    world = World()
    world.do(c.SetOccupiedGpus("n1", (0, 1), (1,), now_s=world.now_s))
    node = snapshot.load(snapshot.dump(world.cluster)).nodes["n1"]
    assert (node.occupied_gpus, node.unreleased_gpus) == ((0, 1), (1,))


def test_jobs_without_a_copy_survive_a_snapshot():
    lab = Lab()
    lab.report(COPIED, count := CopyCount(1, 1, "no other node has room", (lab.id,)))
    assert snapshot.load(snapshot.dump(lab.cluster)).copy_counts["n1"] == count


def test_leftovers_are_shown_until_their_node_withdraws_them():
    world = World(nodes=2)
    for name, text in (("n1", "alice has 1 GiB"), ("n2", "bob has 2 GiB"), ("gone", "carol"), ("n1", "")):
        world.do(c.RecordLeftovers(name, text, now_s=world.now_s))
    assert dict(world.cluster.leftovers) == {"n2": "bob has 2 GiB"}
