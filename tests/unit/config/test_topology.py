"""Tests of topology.conf: its interpretation, its warnings, and the errors that slurmctld also reports."""

import pytest

from flurm.config import ConfigError, Machine, load
from flurm.config.topology import topology_address_env
from flurm.core.records.nodes import Switch

CONF = """\
ClusterName=c
SlurmctldHost=ctl
TopologyPlugin={plugin}
NodeName=n[1-4]
PartitionName=p Nodes=ALL
"""


@pytest.fixture
def load_topology(tmp_path):
    """Return a function that loads a four-node cluster with the given topology.conf and plugin."""

    def read(topology=None, plugin="topology/tree"):
        (tmp_path / "slurm.conf").write_text(CONF.format(plugin=plugin))
        (tmp_path / "flurm.toml").write_text('[flurm]\nslurm_conf = "slurm.conf"\nmunge_socket = "m"\n')
        if topology is not None:
            (tmp_path / "topology.conf").write_text(topology)
        return load(tmp_path / "flurm.toml", machine=Machine(hostname="ctl"))

    return read


TREE = "SwitchName=top Switches=s2,s1\nSwitchName=s2 Nodes=n4,n3 LinkSpeed=7\nSwitchName=s1 Nodes=n[1-2]\n"


def test_switches_have_levels_nodes_and_children(load_topology):
    assert load_topology(TREE).switches == (
        Switch("top", 1, "n[1-4]", "s2,s1"),
        Switch("s2", 0, "n4,n3", link_speed=7),
        Switch("s1", 0, "n[1-2]"),
    )


@pytest.mark.parametrize("plugin", ["topology/none", "topology/default", "topology/flat"])
def test_file_is_ignored_without_tree_plugin(load_topology, plugin):
    assert load_topology("SwitchName=s1\n", plugin).switches == ()


def test_unknown_duplicate_and_unconnected_nodes_give_warnings(load_topology):
    config = load_topology("SwitchName=s1 Nodes=n[1-2],zz\nSwitchName=s2 Nodes=n2\nSwitchName=s3 Switches=s[1-2]\n")
    assert config.switches[2] == Switch("s3", 1, "n[1-2]", "s[1-2]")
    assert config.warnings[-3:] == (
        "topology.conf: nodes not defined in slurm.conf: zz",
        "topology.conf: nodes connected to more than one leaf switch: n2",
        "topology.conf: nodes not connected to any switch: n[3-4]",
    )


def test_without_the_file_there_are_no_switches_and_a_warning(load_topology):
    config = load_topology()
    assert config.switches == ()
    assert "topology.conf: file not found" in config.warnings[-1]


@pytest.mark.parametrize(
    ("topology", "line", "message"),
    [
        ("SwitchName=top Switches=s2,s1\nSwitchName=s1 Nodes=n1\n", 1, "switch s2 is not defined"),
        ("SwitchName=s2 Nodes=n1\nSwitchName=s1 Nodes=n2 Switches=s2\n", 2, "Nodes or Switches, found both"),
        ("SwitchName=s1 Switches=s2\nSwitchName=s2 Switches=s1\n", 2, "a tree, but s1 is part of a cycle"),
        ("SwitchName=s1 Nodes=n1\nSwitchName=s1 Nodes=n2\n", 2, "defined more than once"),
        ("SwitchName=s1 Nodes=n[1\n", 1, "n[1"),
        ("SwitchName=s1 Knots=n1\n", 1, "unknown key"),
    ],
)
def test_invalid_tree_is_rejected_with_line_number(load_topology, topology, line, message):
    with pytest.raises(ConfigError) as error:
        load_topology(topology)
    assert error.value.file.endswith("topology.conf")
    assert error.value.line == line
    assert message in str(error.value)


def test_switches_and_blocks_may_be_empty_until_nodes_join_them(load_topology):
    assert load_topology("SwitchName=s1\n").switches == (Switch("s1"),)
    assert load_topology("BlockName=b\nBlockSizes=2\n", "topology/block").switches[0] == Switch("b", block_size=2)


def test_topology_address_variables_match_slurmd():
    tree = Switch("l1", 0, "n[1,3]"), Switch("l2", 0, "n2"), Switch("top", 1, "n[1-3]")
    assert [*topology_address_env(tree, "n3").values()] == ["top.l1.n3", "switch.switch.node"]
    assert topology_address_env(tree, "n4") == topology_address_env((), "n1") == {}
