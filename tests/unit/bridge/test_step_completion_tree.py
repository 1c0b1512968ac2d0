"""Tests of step completion on a mix of slurmd (s) and flurmd (f) nodes.

The controller must relay completions to waiting slurmd parents and count all usage exactly once.
"""

import pytest

from flurm.bridge.nodes import control_messages
from flurm.core.effects import ForwardStepCompletion
from flurm.core.records.step_usage import StepUsage
from flurm.core.records.tables import put_job, put_node
from flurm.core.steps.completion import EXTERN_STEP
from flurm.core.steps.completion_tree import subtrees_containing
from flurm.slurm.step_usage import to_wire
from protocol.constants import MessageType
from protocol.flurm_extensions import encode_run_marker
from protocol.messages import JobAccounting, StepComplete, StepId
from protocol.versions import Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context
from tests.support.core.running_job import RunningJob
from tests.support.core.world import ROOT

PARENTS = {
    6: "- - - - - -",
    7: "- 0 0 0 0 0 0",
    8: "- 0 0 0 0 0 0 0",
    9: "- 0" + " 1" * 7,
    57: "-" + "".join(" 0" + f" {first}" * 7 for first in range(1, 57, 8)),
    59: "- 0" + "".join(" 1" + f" {first}" * 7 for first in range(2, 58, 8)) + " 0",
}
"""The parent of each node, by node count, as logged by slurmd 22.05, 24.11 and 26.05."""


class MixedDaemonJob(RunningJob):
    """A job with one step on all its nodes, whose daemon types are given as a string of "s" and "f"."""

    def __init__(self, daemons: str) -> None:
        super().__init__(nodes=len(daemons))
        self.daemons = daemons
        self.wide_step = self.step(nodes=len(daemons), tasks=len(daemons))
        for share, daemon in zip(self.wide_step.shares, daemons, strict=True):
            node = self.node(share.node)
            self.cluster = put_node(self.cluster, node.with_(facts=node.facts.with_(is_flurm=daemon == "f")))

    def report_completion(self, sender, first, last=None, used_s=0, step=0):
        """Report from rank `sender` that a range has completed; return the relayed (parent, first, last) tuples."""
        used = to_wire(StepUsage(user_us=used_s * 10**6))
        if used_s and self.daemons[sender] == "f":
            used.has_user_cpu_sec = encode_run_marker(0)
        record = StepComplete(StepId(job_id=self.id, step_id=step), first, first if last is None else last, 0, used)
        self.do(
            dispatch_request(
                MessageType.REQUEST_STEP_COMPLETE, record, make_step_context(self.cluster, uid=ROOT)
            ).command
        )
        return [
            (effect.node, effect.first, effect.last)
            for effect in self.effects
            if isinstance(effect, ForwardStepCompletion)
        ]

    @property
    def used_s(self):
        return self.steps.find(0).used.user_us // 10**6


@pytest.mark.parametrize("nodes", PARENTS)
def test_tree_matches_slurmd(nodes):
    paths = [list(subtrees_containing(rank, nodes)) for rank in range(nodes)]
    assert " ".join(str(path[-1].parent) if path else "-" for path in paths) == PARENTS[nodes]
    for branch in {branch for path in paths for branch in path}:
        assert [rank for rank, path in enumerate(paths) if branch in path] == [*range(branch.first, branch.last + 1)]


@pytest.mark.parametrize("daemons", ["f" * 10, "s" * 10, "sfffff", "fssssss"])
def test_nothing_is_relayed_unless_slurmd_waits_for_flurmd(daemons):
    job = MixedDaemonJob(daemons)
    assert not any(job.report_completion(rank, rank) for rank in reversed(range(len(daemons))))


def test_flurmd_branch_is_relayed_once_fully_complete():
    job = MixedDaemonJob("sfssssssff")
    assert job.report_completion(9, 9) == [("n1", 9, 9)]
    assert not any(job.report_completion(rank, rank) for rank in (1, 2, 3, 4, 5, 6, 8))
    assert job.report_completion(7, 7) == [("n1", 1, 8)]


def test_nothing_is_relayed_to_completed_slurmd():
    job = MixedDaemonJob("sffssss")
    job.report_completion(0, 0)
    assert job.report_completion(1, 1) == []


def test_relayed_completion_has_no_usage_or_status():
    job = MixedDaemonJob("sfsssss")
    job.end_step(job.wide_step, 1, 1, status=3 << 8)
    (effect,) = job.effects
    record = control_messages.build_subtree_complete(job.job(job.id), effect, version=Version.V24_11)
    assert (record.range_first, record.range_last, record.step_rc, record.jobacct) == (1, 1, 0, JobAccounting())


@pytest.mark.parametrize("last", [3, 4], ids=["flurmds alone", "with a slurmd"])
def test_usage_counts_once_when_slurmd_times_out_and_reports_a_range(last):
    job = MixedDaemonJob("ssffsss")
    for _ in range(2):  # Each report is resent, as if its response were lost.
        job.report_completion(2, 2, used_s=1)
        job.report_completion(3, 3, used_s=10)
    assert job.steps.find(0).ended == 0b1100
    for _ in range(2):
        job.report_completion(0, 2, last, used_s=100)
    job.report_completion(0, 0)
    assert (job.used_s, job.steps.find(0).unfinished_nodes[0]) == (111, "n2")


def test_completions_are_relayed_after_job_ends():
    job = MixedDaemonJob("sfsssss")
    job.cluster = job.cluster.with_(accounting=job.cluster.accounting.with_(has_extern_steps=True))
    job.kill(job.id)
    assert job.report_completion(1, 1) == job.report_completion(1, 1, step=EXTERN_STEP) == [("n1", 1, 1)]


def test_extern_step_of_shrunk_job_is_not_relayed():
    """After a resize, the nodes use a different tree from the one that the controller would compute."""
    job = MixedDaemonJob("sfsssss")
    job.cluster = job.cluster.with_(accounting=job.cluster.accounting.with_(has_extern_steps=True))
    job.cluster = put_job(job.cluster, job.job(job.id).with_(queued_s=job.now_s + 1))
    job.kill(job.id)
    assert job.job(job.id).resized_s
    assert job.report_completion(1, 1, step=EXTERN_STEP) == []
