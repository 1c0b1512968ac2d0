"""Slurm's clients index the arrays of a job's resources by its node count, without checking their lengths."""

import pytest

from flurm.bridge.info.resources import job_resources
from flurm.core.records.cluster import Settings
from protocol.hostlist import count
from tests.support.core.world import World


@pytest.mark.parametrize("memory_is_consumed", [True, False])
def test_job_resources_have_one_entry_per_node(memory_is_consumed):
    world = World(nodes=3, settings=Settings(memory_is_consumed=memory_is_consumed))
    job_id = world.start(min_nodes=3, num_tasks=4)
    resources = job_resources(world.cluster, world.job(job_id), 4)
    per_node = (
        resources.cpus,
        resources.cpus_used,
        resources.memory_allocated,
        resources.memory_used,
        resources.node_ranks,
    )
    totals = (
        resources.nhosts,
        count(resources.nodes),
        sum(resources.cpu_array_reps),
        sum(resources.sock_core_rep_count),
    )
    assert {*map(len, per_node), *totals} == {3}
