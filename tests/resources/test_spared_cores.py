"""Cores that a job leaves to the system (--core-spec)."""

import pytest

from flurm.bridge.shown.requested import sharing_of
from flurm.core.policy import tres
from flurm.core.records.cluster import Settings
from protocol.constants import JobShared
from tests.core.world import World


def test_nobody_is_billed_for_them_and_no_other_job_gets_them():
    world = World(nodes=1, cpus=8, settings=Settings(default_memory_per_cpu_mib=100, jobs_may_spare_cores=True))
    job = world.job(world.start(core_spec=2))
    assert tres.given(world.cluster, job.spec, job.partition, job.allocation)[tres.BILLING] == 6
    world.submit()
    assert world.schedule() == []


@pytest.mark.parametrize(("allowed", "cpus"), [(True, 8), (False, 1)])
def test_a_job_that_leaves_none_has_its_whole_node_too(allowed, cpus):
    world = World(nodes=1, cpus=8, settings=Settings(default_memory_per_cpu_mib=100, jobs_may_spare_cores=allowed))
    job = world.job(world.start(core_spec=0))
    assert [share.held.cpus for share in job.allocation.shares] == [cpus]
    assert (sharing_of(job, world.cluster) == JobShared.NONE) == allowed
