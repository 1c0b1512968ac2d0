"""Cores that a job leaves to the system (--core-spec)."""

from flurm.core.policy import tres
from flurm.core.records.cluster import Settings
from tests.core.world import World


def test_nobody_is_billed_for_them_and_no_other_job_gets_them():
    world = World(nodes=1, cpus=8, settings=Settings(default_memory_per_cpu_mib=100, jobs_may_spare_cores=True))
    job = world.job(world.start(core_spec=2))
    assert tres.given(world.cluster, job.spec, job.partition, job.allocation)[tres.BILLING] == 6
    world.submit()
    assert world.schedule() == []
