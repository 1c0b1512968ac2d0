"""Power saving does not power down nodes that a preempting job is waiting for."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from tests.support.power.site import CloudSite


def start_preemption(low_options):
    """Return (site, ID of a just-preempted job on n1, ID of the preemptor that waits for n1 and n2)."""
    site = CloudSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", f"PartitionName=low Nodes=n[1-2] {low_options}",
        "PartitionName=high Nodes=n[1-2] PriorityTier=2",
    )  # fmt: skip
    victim = site.allocate("n1", partition="low", num_tasks=2)
    site.do(c.LaunchDone(victim, 0, now_s=site.now_s))
    site.advance(60)
    preemptor = site.submit(partition="high", min_nodes=2, num_tasks=4)
    assert site.schedule() == []
    return site, victim, preemptor


@pytest.mark.parametrize("low_options", ["GraceTime=45", "PowerDownOnIdle=YES"])
def test_nodes_stay_up_for_preemptor(low_options):
    site, victim, preemptor = start_preemption(low_options)
    programs = site.advance(45)
    site.do(c.EpilogDone(victim, "n1", now_s=site.now_s))
    assert programs + site.advance() == []
    assert site.schedule() == [preemptor]


def test_nodes_power_down_after_preemptor_is_cancelled():
    site, _, preemptor = start_preemption("GraceTime=100")
    site.do(c.KillJob(0, Target(preemptor), now_s=site.now_s))
    assert site.advance(45) == ["/down n2"]
