"""`srun a : b` in a job of one part: a step whose parts share its number, from request to request."""

from __future__ import annotations

from typing import Any

import pytest

from flurm.bridge import step_ids
from flurm.bridge.calls import Call
from flurm.bridge.jobs import news, steps
from flurm.bridge.nodes import orders
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.effects import CallSruns, Rejected, SignalJob
from flurm.core.records.enums import Refusal
from flurm.node.spec import StepKey
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.constants import NO_VAL, MessageType, StepFlag
from protocol.versions import Version
from tests.bridge.sent import ask
from tests.bridge.test_steps import a_job_of_two_nodes, context, plain
from tests.core.world import ALICE, BOB


class Job:
    """One on n1 and n2, and what is asked about its steps."""

    def __init__(self) -> None:
        self.cluster, self.id = a_job_of_two_nodes()

    def step(self, number: int = NO_VAL, part: int = NO_VAL) -> wire.StepId:
        return wire.StepId(0, self.id, number, part)

    def ask(self, kind: int, record: Any, uid: int = ALICE) -> Any:
        answer = ask(kind, record, context(self.cluster, uid=uid))
        if not isinstance(answer, Call):
            return answer
        cluster, reply, self.effects = apply(self.cluster, answer.command)
        self.cluster = snapshot.load(snapshot.dump(cluster))
        return reply

    def create(self, number: int, part: int, node: str, uid: int = ALICE, **more: Any) -> Any:
        record = plain(step_id=self.step(number, part), node_list=node, **{"port": 7, "flags": 0} | more)
        return self.ask(MessageType.REQUEST_JOB_STEP_CREATE, record, uid)

    def listed(self, *which: int) -> list[wire.StepInfo]:
        found = self.ask(MessageType.REQUEST_JOB_STEP_INFO, wire.StepInfoRequest(step_id=self.step(*which)))
        return [each for each in found[1].job_steps if each.name != "batch"]

    def places(self, *which: int) -> list[tuple[int, int, str | None]]:
        return [(each.step_id.step_id, each.step_id.step_het_comp, each.nodes) for each in self.listed(*which)]


@pytest.fixture
def job() -> Job:
    """With 0+0 on n1 and 0+1 on n2."""
    job = Job()
    job.create(NO_VAL, 0, "n1")
    job.create(0, 1, "n2")
    return job


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
def test_the_credential_of_a_part_names_it(version):
    job = Job()
    job.create(NO_VAL, 0, "n1")
    _, answer = steps.created(job.create(0, 1, "n2"), context(job.cluster, version))
    proven = unpack(wire.StepCreateResponse, pack(answer, version), version).slurm_cred.credential
    assert (answer.job_step_id, proven.step_id.step_id, proven.step_id.step_het_comp) == (0, 0, 1)
    assert proven.step_hostlist == "n2"


def test_parts_take_one_number_together_and_are_found_by_it_or_singly(job):
    job.create(NO_VAL, NO_VAL, "n1")
    assert job.places() == [(0, 0, "n1"), (0, 1, "n2"), (1, NO_VAL, "n1")]
    assert (job.places(0), job.places(0, 1), job.places(0, 2)) == (job.places()[:2], [(0, 1, "n2")], [])
    layouts = (job.ask(MessageType.REQUEST_STEP_LAYOUT, each)[1] for each in (job.step(0), job.step(0, 1)))
    assert [(each.node_list, each.task_cnt) for each in layouts] == [("n[1-2]", 2), ("n2", 1)]
    files = job.ask(MessageType.REQUEST_JOB_SBCAST_CRED, wire.SelectedStep(step_id=job.step(0)))
    assert files[1].node_list == "n[1-2]"


@pytest.mark.parametrize(
    "number,part,uid,flags,refusal",
    [
        (0, 1, ALICE, 0, Refusal.DUPLICATE_STEP_ID),
        (1, 1, ALICE, 0, Refusal.DUPLICATE_STEP_ID),  # a whole step has it
        (2, 1, ALICE, 0, Refusal.DUPLICATE_STEP_ID),  # nobody has got it yet
        (0, 2, ALICE, 0, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),  # another part is there
        (0, NO_VAL, ALICE, 0, Refusal.NOT_SUPPORTED),
        (NO_VAL, 0, ALICE, StepFlag.INTERACTIVE, Refusal.NOT_SUPPORTED),
        (0, 2, BOB, 0, Refusal.ACCESS_DENIED),
    ],
)
def test_a_part_that_cannot_be_changes_nothing(job, number, part, uid, flags, refusal):
    job.create(NO_VAL, NO_VAL, "n1")
    before = job.cluster.steps
    assert job.create(number, part, "n2", uid, flags=flags).code is refusal
    assert job.cluster.steps == before


def test_a_step_is_cancelled_with_all_its_parts_and_each_is_told_by_its_own_name(job):
    cancel = wire.KillStep(step_id=job.step(0), signal=9)
    assert job.ask(MessageType.REQUEST_CANCEL_JOB_STEP, cancel, BOB) == Rejected(Refusal.ACCESS_DENIED)
    job.ask(MessageType.REQUEST_CANCEL_JOB_STEP, cancel)
    running = job.cluster.jobs[job.id]
    signals = (each for each in job.effects if isinstance(each, SignalJob))
    to_nodes = [(each.nodes, orders.signal(running, each, version=Version.V24_11).step_id) for each in signals]
    assert to_nodes == [(("n1",), job.step(0, 0)), (("n2",), job.step(0, 1))]
    calls = (each for each in job.effects if isinstance(each, CallSruns))
    to_srun = [news.messages_of(each.news, job.id, each.sruns[0][1], "", 0)[0][1] for each in calls]
    assert to_srun == [job.step(0, 0), job.step(0, 1)]


def test_nodes_have_the_wires_number_for_a_step_without_parts():
    assert StepKey(1).part == step_ids.to_wire(1, 0).step_het_comp


def test_each_part_ends_by_itself(job):
    job.ask(MessageType.REQUEST_STEP_COMPLETE, wire.StepComplete(step_id=job.step(0, 1), step_rc=3 << 8))
    assert (job.places(), job.cluster.jobs[job.id].derived_exit_status) == ([(0, 0, "n1")], 3 << 8)


def test_a_time_limit_is_given_to_all_parts(job):
    job.ask(MessageType.REQUEST_UPDATE_JOB_STEP, wire.StepUpdate(step=job.step(0), time_limit=5))
    assert [each.time_limit for each in job.listed()] == [5, 5]
