"""A job has its own rank in each of its partitions and QOS, in complete cycles and in short ones."""

import pytest

from flurm.core.jobs.targets import ArrayRequest
from flurm.sched.policies import Fairshare
from tests.support.scheduling.incremental import IncrementalDriver
from tests.support.scheduling.site import SchedulingSite, make_spec, submit_hetjob

SHARED = "PartitionName=shared Nodes=n2"
OWNER_BY_TIER = ("PartitionName=owner Nodes=n1 PriorityTier=10",)
OWNER_BY_FACTOR = "PartitionName=owner Nodes=n1 PriorityJobFactor=100", "PriorityWeightPartition=100000"
BOTH = {"partitions": ("owner", "shared"), "nice": 50}
SCHEDULERS = {
    "complete": SchedulingSite.wait,
    "incremental": lambda site: IncrementalDriver(site).settle(),
    "own order": lambda site: IncrementalDriver(site, Fairshare()).settle(),
}


@pytest.fixture(params=SCHEDULERS)
def schedule(request):
    return SCHEDULERS[request.param]


@pytest.mark.parametrize("owner", [OWNER_BY_TIER, OWNER_BY_FACTOR])
def test_rank_in_one_partition_does_not_carry_over_to_another(schedule, owner):
    site = SchedulingSite(SHARED, *owner)
    site.run(2, partition="owner")
    jobs = site.submit(partition="shared"), site.submit(2, **BOTH), site.submit(1, 60, partition="shared", nice=99)
    schedule(site)
    assert site.states(*jobs) == "RUNNING PENDING PENDING"


@pytest.mark.parametrize("owner", [OWNER_BY_TIER, OWNER_BY_FACTOR])
def test_second_partition_does_not_lower_the_rank_in_the_first(schedule, owner):
    site = SchedulingSite(SHARED, *owner)
    site.run(2, partition="shared")
    jobs = site.submit(2, partition="owner", nice=99), site.submit(2, **BOTH)
    schedule(site)
    assert site.states(*jobs) == "PENDING RUNNING"


def test_array_tasks_start_once_across_partitions(schedule):
    site = SchedulingSite(SHARED, *OWNER_BY_TIER)
    site.submit(array=ArrayRequest(0b11111), **BOTH)
    schedule(site)
    started = {job.array.task_id: job.partition for job in site.cluster.active_jobs()}
    assert started == {0: "owner", 1: "owner", 2: "shared", 3: "shared"}


def test_heterogeneous_job_has_the_rank_of_its_lowest_partition(schedule):
    site = SchedulingSite(SHARED, *OWNER_BY_TIER)
    site.run(2, partition="owner")
    first, components = site.submit(2, partition="shared"), submit_hetjob(site, *[make_spec(**BOTH)] * 2)
    schedule(site)
    assert site.states(first, *components) == "RUNNING PENDING PENDING"


@pytest.mark.keys("SchedulerParameters.bf_hetjob_prio")
@pytest.mark.parametrize(("mode", "position"), [("max", 0), ("avg", 1), ("min", 2)])
def test_bf_hetjob_prio_combines_the_priorities_of_the_components(schedule, mode, position):
    site = SchedulingSite(f"SchedulerParameters=bf_hetjob_prio={mode}")
    site.run(4), site.submit(4, nice=250), site.submit(4, nice=750)
    leader, _ = submit_hetjob(site, make_spec(2), make_spec(2, nice=1000))
    schedule(site)
    assert [*site.plan.verdicts].index(leader) == position


def test_job_falls_back_to_its_second_qos_with_the_rank_of_that_qos(schedule):
    site = SchedulingSite("AccountingStorageEnforce=limits,qos", "PriorityWeightQOS=10000", nodes=1, cpus=3)
    site.add_qos("high", priority=100, grp_jobs=1), site.add_qos("medium", priority=50), site.add_qos("low", priority=1)
    jobs = [*(site.submit(qos="low,high") for _ in range(3)), site.submit(qos="medium")]
    schedule(site)
    assert {job.id: job.spec.qos for job in site.cluster.active_jobs()} == {
        jobs[0]: "high",
        jobs[3]: "medium",
        jobs[1]: "low",
    }
