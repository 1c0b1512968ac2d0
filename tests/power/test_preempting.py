"""Power saving takes no node from a job that others give way to."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from tests.power.site import Cloud


def preempting(low):
    """A site, a job on n1 that has just been told to give way, and the job that waits for n1 and n2."""
    site = Cloud(
        "PreemptType=preempt/partition_prio", "PreemptMode=REQUEUE", f"PartitionName=low Nodes=n[1-2] {low}",
        "PartitionName=high Nodes=n[1-2] PriorityTier=2",
    )  # fmt: skip
    victim = site.place("n1", partition="low", num_tasks=2)
    site.do(c.LaunchDone(victim, 0, now_s=site.now_s))
    site.after(60)
    heir = site.submit(partition="high", min_nodes=2, num_tasks=4)
    assert site.schedule() == []
    return site, victim, heir


@pytest.mark.parametrize("low", ["GraceTime=45", "PowerDownOnIdle=YES"])
def test_nobody_is_preempted_in_vain(low):
    site, victim, heir = preempting(low)
    begun = site.after(45)
    site.do(c.EpilogDone(victim, "n1", now_s=site.now_s))
    assert begun + site.after() == []
    assert site.schedule() == [heir]


def test_its_nodes_go_when_it_no_longer_waits():
    site, _, heir = preempting("GraceTime=100")
    site.do(c.KillJob(0, Target(heir), now_s=site.now_s))
    assert site.after(45) == ["/down n2"]
