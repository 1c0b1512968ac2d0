"""What the command of salloc is told of its job's options."""

from types import SimpleNamespace

import pytest

from flurm.client.salloc.command import _Stay
from protocol.messages import Allocation
from tests.client.test_habits import submitted

CONTROLLER = SimpleNamespace(cluster="site", config=SimpleNamespace(slurm_conf=None), is_remote=False)


@pytest.mark.parametrize(("parts", "name"), [(1, "SLURM_NETWORK"), (2, "SLURM_NETWORK_HET_GROUP_1")])
def test_its_steps_inherit_the_network(parts, name):
    got = [Allocation(job_id=7 + part, cpus_per_node=[1], cpu_count_reps=[1]) for part in range(parts)]
    jobs = [submitted("--network=fast", "--wrap=true")] * parts
    assert _Stay(got, CONTROLLER, None, None, 0)._environment(jobs)[name] == "fast"


def test_the_tasks_on_each_node_are_as_its_list_of_them_has_it():
    got = [Allocation(job_id=7, node_list="n[1,3]", cpus_per_node=[2], cpu_count_reps=[2])]
    jobs = [submitted("-n3", "--distribution=arbitrary", "--nodelist=n3,n1,n3", "--wrap=true")]
    assert _Stay(got, CONTROLLER, None, None, 0)._environment(jobs)["SLURM_TASKS_PER_NODE"] == "1,2"
