"""The end of a step whose nodes have slurmd (s) and flurmd (f): who is told what, and that all counts once."""

import pytest

from flurm.accounting.measured import to_wire
from flurm.bridge.nodes import orders
from flurm.core.effects import TellParent
from flurm.core.jobs.step_ends import EXTERN_STEP
from flurm.core.jobs.step_tree import branches
from flurm.core.records.tables import put, put_node
from flurm.core.records.used import Used
from protocol.constants import MessageType
from protocol.messages import JobAccounting, StepComplete, StepId
from protocol.nothing_left import mark_of_run
from protocol.versions import Version
from tests.bridge.sent import ask
from tests.bridge.test_steps import context
from tests.core.test_steps import Job
from tests.core.world import ROOT

PARENTS = {
    6: "- - - - - -",
    7: "- 0 0 0 0 0 0",
    8: "- 0 0 0 0 0 0 0",
    9: "- 0" + " 1" * 7,
    57: "-" + "".join(" 0" + f" {first}" * 7 for first in range(1, 57, 8)),
    59: "- 0" + "".join(" 1" + f" {first}" * 7 for first in range(2, 58, 8)) + " 0",
}
"""By the number of nodes, each one's parent as slurmd 22.05, 24.11 and 26.05 log it."""


class Mixed(Job):
    """A job with a step on all its nodes."""

    def __init__(self, daemons: str) -> None:
        super().__init__(nodes=len(daemons))
        self.daemons = daemons
        self.wide = self.step(nodes=len(daemons), tasks=len(daemons))
        for share, daemon in zip(self.wide.shares, daemons, strict=True):
            node = self.node(share.node)
            self.cluster = put_node(self.cluster, node.with_(facts=node.facts.with_(is_flurm=daemon == "f")))

    def says(self, sender, first, last=None, used_s=0, step=0):
        """The node at the place `sender` tells of a range: -> (parent's name, first, last) of what is told on."""
        used = to_wire(Used(user_us=used_s * 10**6))
        if used_s and self.daemons[sender] == "f":
            used.has_user_cpu_sec = mark_of_run(0)
        record = StepComplete(StepId(job_id=self.id, step_id=step), first, first if last is None else last, 0, used)
        self.do(ask(MessageType.REQUEST_STEP_COMPLETE, record, context(self.cluster, uid=ROOT)).command)
        return [(each.node, each.first, each.last) for each in self.effects if isinstance(each, TellParent)]

    @property
    def used_s(self):
        return self.steps.find(0).used.user_us // 10**6


@pytest.mark.parametrize("nodes", PARENTS)
def test_the_tree_is_the_one_of_slurmd(nodes):
    above = [list(branches(place, nodes)) for place in range(nodes)]
    assert " ".join(str(each[-1].parent) if each else "-" for each in above) == PARENTS[nodes]
    for branch in {branch for each in above for branch in each}:
        assert [place for place, each in enumerate(above) if branch in each] == [*range(branch.first, branch.last + 1)]


@pytest.mark.parametrize("daemons", ["f" * 10, "s" * 10, "sfffff", "fssssss"])
def test_nobody_is_told_where_no_slurmd_waits_for_a_flurmd(daemons):
    job = Mixed(daemons)
    assert not any(job.says(place, place) for place in reversed(range(len(daemons))))


def test_a_slurmd_hears_of_a_flurmds_branch_when_all_of_that_has_ended():
    job = Mixed("sfssssssff")
    assert job.says(9, 9) == [("n1", 9, 9)]
    assert not any(job.says(place, place) for place in (1, 2, 3, 4, 5, 6, 8))
    assert job.says(7, 7) == [("n1", 1, 8)]


def test_a_slurmd_that_has_ended_is_told_nothing():
    job = Mixed("sffssss")
    job.says(0, 0)
    assert job.says(1, 1) == []


def test_what_a_slurmd_is_told_has_neither_usage_nor_status():
    job = Mixed("sfsssss")
    job.over(job.wide, 1, 1, status=3 << 8)
    (told,) = job.effects
    record = orders.branch_ended(job.job(job.id), told, version=Version.V24_11)
    assert (record.range_first, record.range_last, record.step_rc, record.jobacct) == (1, 1, 0, JobAccounting())


@pytest.mark.parametrize("last", [3, 4], ids=["flurmds alone", "with a slurmd"])
def test_usage_counts_once_that_a_slurmd_tells_with_its_first_range_after_waiting_in_vain(last):
    job = Mixed("ssffsss")
    for _ in range(2):  # each answer is lost once
        job.says(2, 2, used_s=1)
        job.says(3, 3, used_s=10)
    assert job.steps.find(0).ended == 0b1100
    for _ in range(2):
        job.says(0, 2, last, used_s=100)
    job.says(0, 0)
    assert (job.used_s, job.steps.find(0).busy_on[0]) == (111, "n2")


def test_the_steps_of_a_job_that_has_ended_are_told_on_too():
    job = Mixed("sfsssss")
    job.cluster = job.cluster.with_(accounting=job.cluster.accounting.with_(has_extern_steps=True))
    job.kill(job.id)
    assert job.says(1, 1) == job.says(1, 1, step=EXTERN_STEP) == [("n1", 1, 1)]


def test_the_extern_step_of_a_job_that_has_shrunk_has_another_tree_than_its_nodes_go_by():
    job = Mixed("sfsssss")
    job.cluster = job.cluster.with_(accounting=job.cluster.accounting.with_(has_extern_steps=True))
    job.cluster = put(job.cluster, job.job(job.id).with_(queued_s=job.now_s + 1))
    job.kill(job.id)
    assert job.job(job.id).resized_s
    assert job.says(1, 1, step=EXTERN_STEP) == []
