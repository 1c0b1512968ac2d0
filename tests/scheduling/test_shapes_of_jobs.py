"""What holds for a plain job holds for arrays, their tasks, and heterogeneous jobs."""


from flurm.core import commands as c
from flurm.core.jobs.targets import parse_array
from tests.scheduling.site import Site, spec_of


def submit_parts(site, **asked):
    part = c.SubmitJob(spec_of(**asked), now_s=site.now_s)
    leader = site.do(part.with_(followers=(part,))).job_id
    site.wait()
    return leader, leader + 1


def test_a_throttled_array_is_the_heir_of_those_that_give_way_to_it():
    site = Site(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", "PartitionName=low Nodes=ALL GraceTime=60",
        "PartitionName=high Nodes=ALL PriorityTier=5",
    )  # fmt: skip
    site.run(4, partition="low", min_nodes=2)
    array = site.run(2, partition="high", array=parse_array("1-3%1"))
    (outlook,) = site.plan.outlooks
    assert (outlook.job_id, outlook.reason.name, outlook.is_heir) == (array, "RESOURCES", True)
