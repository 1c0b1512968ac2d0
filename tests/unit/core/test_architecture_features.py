"""Nodes have their architecture as a feature, and a job that leaves it open gets a warning."""

import pytest

from flurm.bridge.jobs.architecture_warning import architecture_warnings
from flurm.core import commands as c
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node, NodeFacts, Partition
from tests.support.core.world import ROOT, World

WARNING = (
    "warning: the job may run on x86_64 or aarch64 nodes; choose with --constraint=x86_64, or accept any with "
    "--constraint='x86_64|aarch64'"
)


def register(world, name, arch, *features):
    """Register a declared node, or a dynamic one with these features."""
    line = f"NodeName={name} Feature={','.join(features)}"
    node = Node(
        name, 0, address=name, real_memory_mib=500, features=features, declared=line, flags=NodeFlag.DYNAMIC_NORM
    )
    facts = NodeFacts(cpus=2, real_memory_mib=1000, arch=arch)
    world.do(c.RegisterNode(now_s=world.now_s, name=name, facts=facts, dynamic_node=node if features else None))


def reconfigure(world, is_on, *partitions):
    first = world.log[0]
    settings, partitions = first.settings.with_(architecture_features=is_on), first.partitions + partitions
    world.do(first.with_(settings=settings, partitions=partitions, fingerprint=str(len(world.log))))


def features(world):
    return {name: node.features for name, node in world.cluster.nodes.items()}


def mixed_world(is_on=True):
    world = World(settings=Settings(default_memory_per_cpu_mib=100, max_node_count=9, architecture_features=is_on))
    register(world, "n1", "x86_64")
    register(world, "n2", "x86_64")
    register(world, "mac", "aarch64", "laptop")
    return world


WITH = {"n1": ("x86_64",), "n2": ("x86_64",), "mac": ("laptop", "aarch64")}
WITHOUT = {"n1": (), "n2": (), "mac": ("laptop",)}


def test_constraint_selects_the_node_of_an_architecture():
    world = mixed_world()
    assert features(world) == WITH
    assert world.job(world.start(features="aarch64")).batch_host == "mac"


def test_features_follow_the_setting_and_survive_other_reconfigurations():
    world = mixed_world(is_on=False)
    seen = [features(world)]
    for is_on in (True, True, False):
        reconfigure(world, is_on)
        seen.append(features(world))
    assert seen == [WITHOUT, WITH, WITH, WITHOUT]


def test_declared_feature_of_the_same_name_is_neither_doubled_nor_removed():
    world = mixed_world()
    register(world, "pi", "aarch64", "aarch64")
    assert features(world)["pi"] == ("aarch64",)
    reconfigure(world, False)
    assert features(world)["pi"] == ("aarch64",)


def test_update_of_the_features_keeps_the_architecture():
    world = mixed_world()
    changes = {"features": ("a", "b"), "active_features": ("a",)}
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", changes=changes))
    node = world.cluster.nodes["n1"]
    assert (node.features, node.active_features) == (("a", "b", "x86_64"), ("a", "x86_64"))


def test_replaced_host_loses_the_old_architecture():
    world = mixed_world()
    register(world, "n1", "aarch64")
    assert features(world)["n1"] == ("aarch64",)


@pytest.mark.parametrize("arch", [None, "", "a|b", "x" * 100, "arm\n"])
def test_architecture_that_no_constraint_could_name_is_left_out(arch):
    world = mixed_world()
    register(world, "n1", arch)
    assert features(world)["n1"] == ()


def test_partition_takes_dynamic_nodes_by_architecture():
    world = mixed_world()
    reconfigure(world, True, Partition("arm", dynamic_features=("aarch64",)))
    register(world, "pi", "aarch64", "small")
    assert list(world.cluster.names_in(world.cluster.partitions["arm"].node_mask)) == ["mac", "pi"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [WARNING]),
        ({"prefer": "x86_64"}, [WARNING]),
        ({"features": "x86_64"}, []),
        ({"features": "x86_64|aarch64"}, []),
        ({"features": "laptop"}, []),
        ({"partition": "long"}, []),
        ({"required_nodes": "mac"}, []),
        ({"excluded_nodes": "mac"}, []),
        ({"memory_per_node_mib": 800}, []),
    ],
)
def test_only_a_job_that_fits_several_architectures_and_names_none_is_warned(options, expected):
    world = mixed_world()
    world.submit(**options)
    assert list(architecture_warnings(world.cluster, world.log[-1])) == expected


def test_cluster_of_one_architecture_gives_no_warning():
    world = mixed_world()
    register(world, "mac", "x86_64", "laptop")
    world.submit()
    assert list(architecture_warnings(world.cluster, world.log[-1])) == []
