"""Tests of topology and license responses in each protocol version."""

import pytest

from flurm.bridge.info import licenses as show_licenses
from flurm.bridge.info import topology as show_topology
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Switch
from flurm.core.records.tables import put_job
from protocol.codec import pack, unpack
from protocol.constants import TopologyPlugin
from protocol.versions import Version

TREE = (Switch("leaf", 0, "n[1-2]", link_speed=9), Switch("top", 1, "n[1-2]", "leaf"))


def decoded_topology(version, **settings):
    response = show_topology.topology_response(Cluster(settings=Settings(**settings)))
    return unpack(type(response), pack(response, version), version)


def test_tree_topology_lists_switches():
    new = decoded_topology(Version.V24_11, switches=TREE).topo_info
    assert new.plugin_id == TopologyPlugin.TREE
    assert [
        (switch.name, switch.level, switch.link_speed, switch.nodes, switch.switches) for switch in new.switches
    ] == [
        ("leaf", 0, 9, "n[1-2]", None),
        ("top", 1, 1, "n[1-2]", "leaf"),
    ]
    old = decoded_topology(Version.V22_05, switches=TREE).data.switches
    assert [(switch.topo_array_name, switch.topo_array_switches) for switch in old] == [("leaf", None), ("top", "leaf")]


def test_without_switches_the_network_is_flat():
    assert decoded_topology(Version.V24_11).topo_info.plugin_id == TopologyPlugin.FLAT
    assert decoded_topology(Version.V22_05).data.switches == []


def test_configured_plugin_is_reported_even_without_switches():
    """The client has loaded only the configured plugin."""
    assert show_topology.topology_response(Cluster(), "topology/tree").topo_info.plugin_id == TopologyPlugin.TREE


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11])
def test_licenses_report_total_and_in_use(version):
    cluster = Cluster(settings=Settings(licenses="matlab:4,ansys"))
    cluster = put_job(cluster, Job(1, JobSpec(licenses="matlab:3"), state=JobState.RUNNING))
    response = show_licenses.licenses_response(cluster, now_s=7)
    decoded = unpack(type(response), pack(response, version), version)
    assert [(entry.lic_array_name, entry.lic_array_total, entry.lic_array_in_use) for entry in decoded.lic] == [
        ("ansys", 1, 0),
        ("matlab", 4, 3),
    ]
