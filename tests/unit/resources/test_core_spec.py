"""Core specialization (--core-spec): cores that a job reserves for the system."""

import pytest

from flurm.bridge.info.requested import job_sharing_mode
from flurm.core.policy import tres
from flurm.core.records.cluster import Settings
from protocol.constants import JobShared
from tests.support.core.world import World


def test_specialized_cores_are_not_billed_or_given_to_other_jobs():
    world = World(nodes=1, cpus=8, settings=Settings(default_memory_per_cpu_mib=100, allows_spec_resources=True))
    job = world.job(world.start(core_spec=2))
    assert tres.allocated_tres(world.cluster, job.spec, job.partition, job.allocation)[tres.BILLING] == 6
    world.submit()
    assert world.schedule() == []


@pytest.mark.parametrize(("allowed", "cpus"), [(True, 8), (False, 1)])
def test_core_spec_0_allocates_whole_node_if_allowed(allowed, cpus):
    world = World(nodes=1, cpus=8, settings=Settings(default_memory_per_cpu_mib=100, allows_spec_resources=allowed))
    job = world.job(world.start(core_spec=0))
    assert [share.held.cpus for share in job.allocation.shares] == [cpus]
    assert (job_sharing_mode(job, world.cluster) == JobShared.NONE) == allowed
