"""Node and partition info must match the responses of a real slurmctld."""

import pytest

from flurm.bridge.info.node_encoder import NodeEncoder
from flurm.bridge.info.nodes import (
    NodeInfoCache,
    NodeLoad,
    hidden_nodes,
    nodes_response,
    one_node_response,
    wire_node_state,
)
from flurm.bridge.info.partitions import in_configured_order, partition_info, partitions_response
from flurm.bridge.info.resources import format_tres_amounts, format_tres_memory
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import Resources
from flurm.slurm.state_names import format_node_state, with_cpu_usage
from protocol.codec import encode_body
from protocol.constants import MEM_PER_CPU, MessageType, ShowFlag
from protocol.versions import Version
from tests.support.bridge import recorded, recorded_state
from tests.support.scheduling.site import SchedulingSite

CASES = [(release, version) for release in recorded.RELEASES for version in recorded.VERSIONS[release]]
PARTITION_ORDER = ("debug", "long", "down", "drained")


@pytest.mark.parametrize(("release", "version"), CASES)
@pytest.mark.parametrize("moment", ["idle", "running", "mixed"])
def test_every_node_field_matches_slurmctld(release, version, moment):
    reference = recorded.load_reply(release, moment, "nodes", version)
    loads = {node.name: NodeLoad(node.cpu_load, node.free_mem) for node in reference.record.node_array}
    cluster = recorded_state.build_cluster_without_jobs(release, moment, version)
    response = nodes_response(cluster, version, 0, reference.record.last_update, loads.get)
    mismatches = {}
    for actual, expected in zip(response.node_array, reference.record.node_array, strict=True):
        ignored = [] if expected.reason else ["reason_uid"]
        if release == "24.11":
            ignored += ["ext_sensors"]
        if expected.reason == "broken":
            ignored += ["node_state"]
        if diff := recorded.diff_fields(recorded.round_trip_record(actual, version), expected, *ignored):
            mismatches[expected.name] = diff
    assert not mismatches
    assert recorded.diff_fields(response, reference.record, "node_array", "hidden_nodes") == {}


@pytest.mark.parametrize(("release", "version"), CASES)
def test_partly_used_nodes_are_allocated_even_with_show_mixed(release, version):
    reference = recorded.load_reply(release, "running", "nodes_mixed", version).record
    cluster = recorded_state.build_cluster_without_jobs(release, "running", version)
    response = nodes_response(cluster, version, 8, 0, lambda name: None)
    assert [n.node_state for n in response.node_array] == [n.node_state for n in reference.node_array] == [3, 3, 3, 3]


@pytest.mark.parametrize(("release", "version"), CASES)
def test_partition_response_is_byte_identical_to_slurmctld(release, version):
    reference = recorded.load_reply(release, "idle", "partitions", version)
    cluster = recorded_state.build_cluster_without_jobs(release, "idle", version)
    response = partitions_response(cluster, PARTITION_ORDER, 0, reference.record.last_update)
    assert encode_body(MessageType.RESPONSE_PARTITION_INFO, response, version) == reference.body


def test_show_detail_reports_gres_drain_as_not_applicable():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", Version.V22_05)
    for flags, expected in ((0, None), (ShowFlag.DETAIL, "N/A")):
        (listed_value,) = {
            node.gres_drain for node in nodes_response(cluster, 0x2600, flags, 0, lambda _: None).node_array
        }
        (single,) = one_node_response(cluster, "n1", Version.V22_05, 0, lambda _: None, flags).node_array
        assert (listed_value, single.gres_drain) == (expected, expected)


def test_unknown_node_yields_no_record():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    assert one_node_response(cluster, "zz", Version.V22_05, 5, lambda name: None).record_count == 0
    assert one_node_response(cluster, "n2", Version.V22_05, 5, lambda name: None).node_array[0].name == "n2"


def test_hidden_nodes_keep_empty_slots_and_are_marked_since_24_11():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    secret = Partition("secret", "n1", 0b1, hidden=True)
    only_two = cluster.partitions["debug"].with_(node_mask=0b10)
    cluster = cluster.with_(
        partitions=cluster.partitions.set("debug", only_two).set("secret", secret).delete("down").delete("drained")
    )
    assert hidden_nodes(cluster, 0) == 0b1
    assert hidden_nodes(cluster, 1) == 0
    assert hidden_nodes(cluster, 0, frozenset(["debug"])) == 0b11
    old = nodes_response(cluster, Version.V22_05, 0, 0, lambda name: None, 0b1)
    new = nodes_response(cluster, Version.V24_11, 0, 0, lambda name: None, 0b1)
    assert [node.name for node in old.node_array] == [None, "n2", "n3", "n4"], "partitions refer to nodes by index"
    assert (new.record_count, new.node_array[0], new.hidden_nodes.mask) == (4, None, 1)


@pytest.mark.parametrize("version", Version)
def test_node_encoder_follows_changed_hidden_and_removed_nodes(version):
    cluster = recorded_state.build_cluster_without_jobs("22.05", "mixed", 0x2600)
    drained = cluster.with_(nodes=cluster.nodes.set("n2", cluster.nodes["n2"].with_(reason="fan")))
    fewer = cluster.with_(node_order=cluster.node_order[:-1])
    cache, encoder = NodeInfoCache(), NodeEncoder()
    for state, hidden, load in [(cluster, 0, 1), (drained, 0, 1), (drained, 0b101, 1), (drained, 0, 2), (fewer, 0, 2)]:
        arguments = state, version, 0, 7, {"n1": NodeLoad(load, 5)}.get, hidden
        expected = encode_body(MessageType.RESPONSE_NODE_INFO, nodes_response(*arguments), version)
        assert encoder.encode(nodes_response(*arguments, cache), version) == expected


@pytest.mark.parametrize("version", Version)
def test_every_release_can_read_nodes_and_partitions(version):
    cluster = recorded_state.build_cluster_without_jobs("22.05", "mixed", 0x2600)
    nodes = nodes_response(cluster, version, 1, 0, lambda name: None)
    assert encode_body(MessageType.RESPONSE_NODE_INFO, nodes, version)
    assert encode_body(
        MessageType.RESPONSE_PARTITION_INFO, partitions_response(cluster, PARTITION_ORDER, 1, 0), version
    )


def test_state_word_combines_base_state_and_flags():
    node = Node("a", 0, cpus=2, state=NodeState.IDLE, used=Resources(1), flags=NodeFlag.DRAIN | NodeFlag.COMPLETING)
    assert wire_node_state(node) == 3 | 0x200 | 0x400


def test_created_partitions_are_listed_after_configured_ones():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    cluster = cluster.with_(partitions=cluster.partitions.set("added", Partition("added")))
    assert [p.name for p in in_configured_order(cluster, PARTITION_ORDER)] == [*PARTITION_ORDER, "added"]


def test_partition_limits_are_reported():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    partition = Partition(
        "p", default_memory_per_cpu_mib=10, max_memory_per_node_mib=99, over_subscribe="FORCE", max_share=4,
        preempt_mode="CANCEL", root_only=True, hidden=True,
    )  # fmt: skip
    info = partition_info(cluster, partition)
    assert (info.def_mem_per_cpu, info.max_mem_per_cpu) == (MEM_PER_CPU | 10, 99)
    assert (info.max_share, info.preempt_mode, info.flags) == (0x8004, 8, 2 | 8)


@pytest.mark.parametrize(("minutes", "expected"), [(None, 0xFFFE), (7, 7), (UNLIMITED, 0xFFFF)])
def test_unlimited_over_time_limit_fits_16_bit_field(minutes, expected):
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", Version.V22_05)
    assert partition_info(cluster, Partition("debug", over_time_limit_min=minutes)).over_time_limit == expected


def test_memory_uses_largest_unit_that_gives_multiple_of_one_half():
    assert [format_tres_memory(m) for m in (0, 1000, 1024, 1536, 1 << 20)] == ["0M", "1000M", "1G", "1.50G", "1T"]
    assert format_tres_amounts(Cluster(), {1: 2, 2: 0, 4: 1, 5: 2}) == "cpu=2,node=1,billing=2"


@pytest.mark.parametrize(
    ("version", "expected"), [(Version.V22_05, "mix plnd idle"), (Version.V24_11, "mix- plnd idle")]
)
def test_nodes_reserved_by_backfill_are_shown_as_planned(version, expected):
    site = SchedulingSite(nodes=3)
    site.run(required_nodes="n1")
    site.run(4, min_nodes=2, max_nodes=2, required_nodes="n[1-2]")
    site.execute(site.plan.command(site.cluster, site.now_s))
    nodes = nodes_response(site.cluster, version, 0, 0, lambda _: None).node_array
    states = (
        format_node_state(with_cpu_usage(node.node_state, node.alloc_cpus, node.cpus), compact=True) for node in nodes
    )
    assert " ".join(states).lower() == expected
    assert one_node_response(site.cluster, "n2", version, 0, lambda _: None).node_array == nodes[1:2]


@pytest.mark.parametrize(("cpus_used", "expected"), [(0, "FAIL"), (1, "FAILG"), (2, "FAILG")])
def test_a_node_is_failing_while_any_of_its_cpus_is_in_use(cpus_used, expected):
    state = wire_node_state(Node("n1", 0, state=NodeState.IDLE, flags=NodeFlag.FAIL))
    assert format_node_state(with_cpu_usage(state, cpus_used, 2), compact=True) == expected
