"""Tests for node selection. Expected results were observed from Slurm 22.05 with select/cons_tres."""

from typing import Any

import pytest

from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Partition
from flurm.core.records.resources import Resources
from flurm.core.select.placement import (
    FreeResources,
    Infeasibility,
    demand_of,
    eligible_nodes,
    find_infeasibility,
    is_still_free,
    resource_request_of,
    select_nodes,
)
from flurm.core.select.request import SPREAD_JOB
from tests.support.core.world import World
from tests.support.sched.builders import (
    ClusterBuilder,
    cluster_of,
    format_allocation,
    format_node_mask,
    make_node,
    make_spec,
)


def mixed_cluster() -> ClusterBuilder:
    """Build a cluster with four small, two large and two hyperthreaded nodes. One CPU of n1 is busy."""
    small = [make_node(f"n{i}", cpus=2, memory_mib=1000, features=("fast", "rack1")) for i in (1, 2)]
    small += [make_node(f"n{i}", cpus=2, memory_mib=1000, features=("big", "rack2")) for i in (3, 4)]
    fat = [make_node(f"n{i}", cpus=8, memory_mib=8000, sockets=2, weight=5, features=("fat",)) for i in (5, 6)]
    threaded = [make_node(f"n{i}", cpus=8, memory_mib=8000, sockets=2, threads_per_core=2, weight=10) for i in (7, 8)]
    partitions = (
        Partition("debug", nodes="n[1-4]", max_time_min=60),
        Partition("all", nodes="n[1-8]"),
        Partition("fat", nodes="n[5-6]"),
        Partition("ht", nodes="n[7-8]"),
        Partition("lim", nodes="n[1-4]", max_nodes=2, max_time_min=10),
        Partition("excl", nodes="n[5-6]", over_subscribe="EXCLUSIVE"),
    )
    cluster = cluster_of(
        0, extra_nodes=(*small, *fat, *threaded), partitions=partitions, default_memory_per_cpu_mib=100
    )
    cluster.run("n1", memory_mib=100)
    return cluster


def select_allocation(cluster: ClusterBuilder, partition: str = "debug", **spec: Any) -> Allocation | None:
    request = resource_request_of(make_spec(partition=partition, **spec))
    record = cluster.state.partitions[partition]
    demand = demand_of(cluster.state, request, record)
    return select_nodes(
        demand, FreeResources.from_cluster(cluster.state), eligible_nodes(cluster.state, request, record)
    )


def select_and_format(cluster: ClusterBuilder, partition: str = "debug", **spec: Any) -> str | None:
    """Select nodes for a job and return the CPUs per node, such as `n1:1 n2:2`, or None if it does not fit."""
    return format_allocation(cluster, select_allocation(cluster, partition, **spec))


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ({"tasks": 1}, "n1:1"),
        ({"tasks": 3}, "n1:1 n2:2"),
        ({"nodes": 2}, "n1:1 n2:1"),
        ({"nodes": 2, "tasks": 3}, "n1:1 n2:2"),
        ({"min_nodes": 1, "max_nodes": 3, "tasks": 3}, "n1:1 n2:1 n3:1"),
        ({"min_nodes": 1, "max_nodes": 3}, "n1:1 n2:1 n3:1"),
        ({"min_nodes": 3, "max_nodes": 4}, "n1:1 n2:1 n3:1 n4:1"),
        ({"min_nodes": 1, "max_nodes": 4, "tasks": 5}, "n1:1 n2:2 n3:1 n4:1"),
        ({"tasks": 3, "cpus_per_task": 2}, "n2:2 n3:2 n4:2"),
        ({"tasks": 3, "ntasks_per_node": 1}, "n1:1 n2:1 n3:1"),
        ({"tasks": 3, "memory_per_node_mib": 0}, "n2:2 n3:1"),
        ({"tasks": 3, "memory_per_cpu_mib": 600}, "n1:1 n2:1 n3:1"),
        ({"min_cpus_per_node": 2}, "n2:2"),
        ({"nodes": 2, "required_nodes": "n3"}, "n3:1 n4:1"),
        ({"tasks": 3, "required_nodes": "n3"}, "n3:2 n4:1"),
        ({"excluded_nodes": "n[1-2]"}, "n3:1"),
        ({"features": "big", "tasks": 3}, "n3:2 n4:1"),
        ({"features": "fast|big", "tasks": 5}, "n1:1 n2:2 n3:2"),
        ({"features": "[rack1|rack2]", "nodes": 2, "tasks": 4}, "n3:2 n4:2"),
        ({"features": "[rack1*1&rack2*1]", "nodes": 2}, "n1:1 n3:1"),
        ({"features": "rack1*2", "nodes": 2}, "n1:1 n2:1"),
        ({"features": "(rack1|rack2)&fast"}, "n1:1"),
        ({"tasks": 4, "overcommit": True, "min_cpus": 1}, "n1:1"),
        ({"tasks": 8}, None),
        ({"partition": "all", "tasks": 9}, "n1:1 n2:2 n3:2 n4:2 n5:2"),
        ({"partition": "all", "tasks": 17}, "n1:1 n2:2 n3:2 n4:2 n5:8 n6:2"),
        ({"partition": "all", "nodes": 2, "tasks": 12}, "n5:8 n6:4"),
        ({"partition": "all", "nodes": 2, "tasks": 16}, "n5:8 n6:8"),
        ({"partition": "all", "nodes": 1, "tasks": 4}, "n5:4"),
        ({"partition": "all", "nodes": 3, "tasks": 10}, "n1:1 n2:2 n5:7"),
        ({"partition": "all", "tasks": 3, "cpus_per_task": 3}, "n5:6 n6:3"),
        ({"partition": "all", "min_nodes": 1, "max_nodes": 5, "tasks": 10}, "n1:1 n2:2 n3:2 n4:2 n5:3"),
        ({"partition": "all", "nodes": 6}, "n1:1 n2:1 n3:1 n4:1 n5:1 n6:1"),
        ({"partition": "all", "tasks": 10, "required_nodes": "n1,n5", "min_nodes": 2}, "n1:1 n2:1 n5:8"),
        ({"partition": "all", "tasks": 10, "required_nodes": "n5"}, "n2:2 n5:8"),
        ({"partition": "all", "tasks": 1, "cpus_per_task": 4, "memory_per_cpu_mib": 300}, "n5:4"),
        ({"partition": "all", "tasks": 4, "cpus_per_task": 2, "memory_per_cpu_mib": 1500}, "n5:4 n6:4"),
        ({"partition": "fat", "nodes": 2, "tasks": 3}, "n5:2 n6:1"),
        ({"partition": "fat", "nodes": 2, "tasks": 9}, "n5:8 n6:1"),
        ({"partition": "fat", "tasks": 10, "exclusive": 0}, "n5:8 n6:8"),
        ({"partition": "excl", "tasks": 1}, "n5:8"),
        ({"partition": "ht", "tasks": 1}, "n7:2"),
        ({"partition": "ht", "tasks": 3}, "n7:4"),
        ({"partition": "ht", "tasks": 9}, "n7:8 n8:2"),
        ({"partition": "ht", "tasks": 4, "ntasks_per_core": 1}, "n7:8"),
        ({"partition": "ht", "tasks": 5, "threads_per_core": 1}, "n7:8 n8:2"),
    ],
)
def test_selected_nodes_and_cpus_match_slurm(request_, expected):
    assert select_and_format(mixed_cluster(), **request_) == expected


@pytest.mark.parametrize(
    ("tasks", "expected"),
    [(6, "n1:2 n2:2 n3:2"), (7, "n1:4 n2:2 n3:2"), (10, "n1:6 n2:2 n3:2"), (13, "n1:8 n2:4 n3:2")],
)
def test_spare_threads_on_later_nodes_are_used_before_another_core(tasks, expected):
    nodes = tuple(make_node(f"n{i}", cpus=8, memory_mib=8000, threads_per_core=2) for i in (1, 2, 3))
    cluster = cluster_of(0, extra_nodes=nodes, partitions=(Partition("debug", nodes="n[1-3]"),))
    assert select_and_format(cluster, nodes=3, tasks=tasks) == expected


def test_node_without_smt_is_filled_despite_spare_thread_on_next():
    nodes = make_node("n1", cpus=8, memory_mib=8000), make_node("n2", cpus=8, memory_mib=8000, threads_per_core=2)
    cluster = cluster_of(0, extra_nodes=nodes, partitions=(Partition("debug", nodes="n[1-2]"),))
    assert select_and_format(cluster, nodes=2, tasks=4) == "n1:3 n2:2"


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ({"partition": "fat", "nodes": 2, "tasks": 8}, "n5:4 n6:4"),
        ({"partition": "fat", "tasks": 7}, "n5:4 n6:3"),
        ({"partition": "fat", "nodes": 2, "tasks": 4, "cpus_per_task": 2}, "n5:4 n6:4"),
        ({"partition": "all", "nodes": 6, "tasks": 15}, "n1:1 n2:2 n3:2 n4:2 n5:4 n6:4"),
        ({"partition": "ht", "tasks": 8}, "n7:4 n8:4"),
    ],
)
def test_spread_job_distributes_tasks_evenly(request_, expected):
    assert select_and_format(mixed_cluster(), bit_flags=SPREAD_JOB, **request_) == expected


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ({"tasks": 3, "ntasks_per_node": 2}, "n1:1 n2:2"),
        ({"partition": "fat", "tasks": 3, "ntasks_per_node": 4}, "n5:3"),
        ({"partition": "fat", "tasks": 6, "ntasks_per_node": 4, "nodes": 2}, "n5:4 n6:2"),
        ({"partition": "fat", "tasks": 4, "ntasks_per_node": 4, "nodes": 2}, "n5:3 n6:1"),
        ({"partition": "fat", "tasks": 8, "ntasks_per_node": 4}, "n5:4 n6:4"),
    ],
)
def test_partly_filled_nodes_get_only_the_cpus_needed(request_, expected):
    """This matches Slurm 24.11. Slurm 22.05 allocated CPUs for --ntasks-per-node on every node."""
    assert select_and_format(mixed_cluster(), **request_) == expected


@pytest.mark.parametrize(
    ("request_", "refusal"),
    [
        ({"tasks": 3, "nodes": 1}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"tasks": 5, "nodes": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"cpus_per_task": 3}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"min_cpus_per_node": 3}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"memory_per_node_mib": 1001}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"memory_per_cpu_mib": 1001}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"memory_per_cpu_mib": 1000, "cpus_per_task": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"memory_per_cpu_mib": 600, "tasks": 3, "nodes": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"tmp_disk_mib": 100}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"sockets_per_node": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"threads_per_core": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"required_nodes": "n5"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"excluded_nodes": "n[1-4]"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"features": "fast&big"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"features": "rack1,big"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"partition": "lim", "tasks": 5}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        (
            {"partition": "ht", "tasks": 5, "memory_per_cpu_mib": 2000, "nodes": 1},
            Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE,
        ),
        ({"required_nodes": "nope"}, Refusal.INVALID_NODE_NAME),
        ({"excluded_nodes": "n[1"}, Refusal.INVALID_NODE_NAME),
        ({"features": "fast|nope"}, Refusal.INVALID_FEATURE),
        ({"features": "[fast"}, Refusal.INVALID_FEATURE),
    ],
)
def test_request_no_node_can_satisfy_is_rejected(request_, refusal):
    assert expect_unsatisfiable(**request_).refusal is refusal


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        ({"tasks": 9}, Reason.PARTITION_CONFIG),
        ({"cpus_per_task": 100}, Reason.PARTITION_CONFIG),
        ({"nodes": 9}, Reason.PARTITION_CONFIG),
        ({"nodes": 5}, Reason.PARTITION_NODE_LIMIT),
        ({"partition": "lim", "nodes": 3}, Reason.PARTITION_NODE_LIMIT),
        ({"partition": "lim", "min_nodes": 1, "max_nodes": 3, "tasks": 4}, Reason.PARTITION_NODE_LIMIT),
        ({"minutes": 61}, Reason.PARTITION_TIME_LIMIT),
    ],
)
def test_request_exceeding_partition_is_accepted_and_pends(request_, reason):
    assert expect_unsatisfiable(**request_) == Infeasibility(reason=reason)


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        ({"cpus_per_task": 3}, "CPU count per node can not be satisfied"),
        ({"memory_per_node_mib": 1001}, "Memory specification can not be satisfied"),
        ({"tmp_disk_mib": 1}, "Temporary disk specification can not be satisfied"),
        ({"sockets_per_node": 2}, "Socket, core and/or thread specification can not be satisfied"),
        ({"tasks": 3, "nodes": 1}, None),
    ],
)
def test_rejection_names_unsatisfiable_resource(request_, text):
    assert expect_unsatisfiable(**request_).text == text


def expect_unsatisfiable(**spec: Any) -> Infeasibility:
    """Assert that a request cannot run on the mixed cluster, and return the rejection or pending reason."""
    cluster = mixed_cluster()
    request = make_spec(**spec)
    problem = find_infeasibility(
        cluster.state, resource_request_of(request), cluster.state.partitions[request.partitions[0]]
    )
    assert problem is not None
    return problem


def test_request_that_fits_idle_cluster_is_accepted():
    cluster = mixed_cluster()
    assert (
        find_infeasibility(cluster.state, resource_request_of(make_spec(tasks=8)), cluster.state.partitions["debug"])
        is None
    )


def test_smallest_run_of_consecutive_free_nodes_is_preferred():
    cluster = cluster_of(nodes=4, cpus=2)
    cluster.run("n3", cores=2)
    assert select_and_format(cluster, tasks=1) == "n4:1"
    assert select_and_format(cluster, nodes=2) == "n1:1 n2:1"


def test_single_node_is_preferred_to_splitting_job():
    cluster = cluster_of(nodes=4, cpus=2)
    for name in ("n1", "n2", "n3"):
        cluster.run(name)
    assert select_and_format(cluster, tasks=2) == "n4:2"


def test_a_contiguous_request_gets_neighbours_or_waits():
    cluster = cluster_of(nodes=5, cpus=1)
    cluster.run("n2")
    assert select_and_format(cluster, nodes=3, contiguous=True) == "n3:1 n4:1 n5:1"
    cluster.run("n4")
    assert select_and_format(cluster, nodes=3) == "n1:1 n3:1 n5:1"
    assert select_and_format(cluster, nodes=2, contiguous=True) is None


def test_ntasks_per_socket_spreads_tasks_over_sockets():
    allocation = select_allocation(mixed_cluster(), "fat", tasks=2, ntasks_per_socket=1)
    assert allocation is not None
    assert [share.cores for share in allocation.shares] == [0b10001]


def test_zero_memory_allocates_all_node_memory():
    allocation = select_allocation(mixed_cluster(), tasks=3, memory_per_node_mib=0)
    assert allocation is not None
    assert [share.held.memory_mib for share in allocation.shares] == [1000, 1000]


def test_memory_is_not_allocated_unless_consumable():
    cluster = cluster_of(memory_is_consumed=False)
    allocation = select_allocation(cluster, tasks=2, memory_per_node_mib=500)
    assert allocation is not None
    assert allocation.held.memory_mib == 0


def test_planned_allocation_is_invalidated_by_usage_or_drain():
    cluster = cluster_of(nodes=1, cpus=4, memory_mib=1000)
    allocation = select_allocation(cluster, tasks=2, memory_per_node_mib=600)
    assert allocation is not None and is_still_free(cluster.state, allocation, 0)
    cluster.change_node("n1", used=Resources(0, 500))
    assert not is_still_free(cluster.state, allocation, 0)
    cluster.change_node("n1", used=Resources(0, 0), used_cores=0b10)
    assert not is_still_free(cluster.state, allocation, 0)
    cluster.change_node("n1", used_cores=0)
    cluster.drain("n1")
    assert not is_still_free(cluster.state, allocation, 0)


def test_eligible_nodes_ignore_running_jobs():
    cluster = mixed_cluster()
    request = resource_request_of(make_spec(cpus_per_task=2, excluded_nodes="n4"))
    eligible = eligible_nodes(cluster.state, request, cluster.state.partitions["debug"])
    assert format_node_mask(cluster, eligible) == "n[1-3]"


def test_partition_required_features_restrict_nodes():
    cluster = mixed_cluster()
    base_partition = cluster.state.partitions["all"]
    for required, nodes in ((("fast",), "n[1-2]"), (("big", "rack2"), "n[3-4]"), (("fast", "rack2"), "")):
        partition = base_partition.with_(features_required=required)
        assert (
            format_node_mask(cluster, eligible_nodes(cluster.state, resource_request_of(make_spec()), partition))
            == nodes
        )
        problem = find_infeasibility(cluster.state, resource_request_of(make_spec(features="big")), partition)
        assert (problem is None) == (nodes == "n[3-4]")


def test_any_nodes_of_a_nodelist_longer_than_max_nodes_will_do():
    state = cluster_of(nodes=4, cpus=2).state
    demand = demand_of(
        state, resource_request_of(make_spec(required_nodes="n[2-4]", max_nodes=2)), state.partitions["debug"]
    )
    assert (demand.required, demand.excluded) == (0, 0b0001)


def test_zero_memory_per_cpu_allocates_all_node_memory():
    world = World()
    submitted, updated = world.submit(memory_per_cpu_mib=0), world.submit()
    world.update(updated, memory_per_cpu_mib=0, memory_per_node_mib=None)
    world.schedule()
    assert [world.job(job_id).allocation.held.memory_mib for job_id in (submitted, updated)] == [1000, 1000]
    assert world.job(submitted).spec.memory_per_cpu_mib is None
