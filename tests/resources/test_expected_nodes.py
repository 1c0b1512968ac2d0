"""The count of nodes that is shown for a job that waits."""

import pytest

from flurm.bridge.shown.requested import show_request
from protocol.messages import JobInfo
from tests.resources.gpu_site import GpuSite


@pytest.mark.parametrize(
    ("tasks", "asked", "nodes"),
    [
        (4, {"tres_per_task": "gres/gpu:1"}, 1),
        (6, {"tres_per_task": "gres/gpu:1"}, 2),
        (2, {"tres_per_job": "gres/gpu:a:3"}, 2),
        (4, {"memory_per_cpu_mib": 250}, 1),
        (4, {"memory_per_cpu_mib": 400}, 2),
    ],
)
def test_cards_and_memory_that_no_one_node_has_take_several(tasks, asked, nodes):
    site = GpuSite("SelectTypeParameters=CR_Core_Memory", "PartitionName=shut Nodes=g[1-2] State=DOWN")
    job, info = site.job(site.run(tasks, partition="shut", **asked)), JobInfo()
    show_request(info, site.cluster, job, site.cluster.partitions["shut"], {})
    assert info.num_nodes == nodes
