"""The environment variables through which salloc passes job options to its command."""

from types import SimpleNamespace

import pytest

from flurm.client.salloc.command import _AllocationSession
from protocol.messages import Allocation
from tests.support.client.fake_controllers import run_sbatch

CONTROLLER = SimpleNamespace(cluster="site", config=SimpleNamespace(slurm_conf=None), is_remote=False)


@pytest.mark.parametrize(("components", "name"), [(1, "SLURM_NETWORK"), (2, "SLURM_NETWORK_HET_GROUP_1")])
def test_network_option_is_exported(components, name):
    allocations = [Allocation(job_id=7 + offset, cpus_per_node=[1], cpu_count_reps=[1]) for offset in range(components)]
    jobs = [run_sbatch("--network=fast", "--wrap=true")] * components
    assert _AllocationSession(allocations, CONTROLLER, None, None, 0)._build_environment(jobs)[name] == "fast"


def test_tasks_per_node_follows_arbitrary_nodelist():
    allocations = [Allocation(job_id=7, node_list="n[1,3]", cpus_per_node=[2], cpu_count_reps=[2])]
    jobs = [run_sbatch("-n3", "--distribution=arbitrary", "--nodelist=n3,n1,n3", "--wrap=true")]
    assert (
        _AllocationSession(allocations, CONTROLLER, None, None, 0)._build_environment(jobs)["SLURM_TASKS_PER_NODE"]
        == "1,2"
    )
