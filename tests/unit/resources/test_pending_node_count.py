"""The estimated node count that is shown for a pending job."""

import pytest

from flurm.bridge.info.requested import fill_requested_resources
from protocol.messages import JobInfo
from tests.support.resources.gpu_site import GpuSite


@pytest.mark.parametrize(
    ("tasks", "requested", "nodes"),
    [
        (4, {"tres_per_task": "gres/gpu:1"}, 1),
        (6, {"tres_per_task": "gres/gpu:1"}, 2),
        (2, {"tres_per_job": "gres/gpu:a:3"}, 2),
        (4, {"memory_per_cpu_mib": 250}, 1),
        (4, {"memory_per_cpu_mib": 400}, 2),
    ],
)
def test_gpus_or_memory_beyond_one_node_increase_node_count(tasks, requested, nodes):
    site = GpuSite("SelectTypeParameters=CR_Core_Memory", "PartitionName=shut Nodes=g[1-2] State=DOWN")
    job, info = site.job(site.run(tasks, partition="shut", **requested)), JobInfo()
    fill_requested_resources(info, site.cluster, job, site.cluster.partitions["shut"], {})
    assert info.num_nodes == nodes


@pytest.mark.parametrize(
    ("tasks", "requested", "nodes"),
    [
        (4, {"cpus_per_task": 24}, 4),
        (7, {"cpus_per_task": 11}, 3),
        (6, {"cpus_per_task": 13}, 2),
        (1, {"cpus_per_task": 44}, 1),
        (44, {"ntasks_per_node": 44}, 1),
        (5, {"cpus_per_task": 16, "ntasks_per_node": 2}, 3),
        (41, {}, 2),
    ],
)
def test_a_task_is_not_divided_among_nodes(tasks, requested, nodes):
    site = GpuSite("NodeName=w[1-4] CPUs=40 RealMemory=128000", "PartitionName=shut Nodes=w[1-4] State=DOWN")
    job, info = site.job(site.run(1, partition="shut")), JobInfo()
    job = job.with_(spec=job.spec.with_(num_tasks=tasks, **requested))
    fill_requested_resources(info, site.cluster, job, site.cluster.partitions["shut"], {})
    assert info.num_nodes == nodes
