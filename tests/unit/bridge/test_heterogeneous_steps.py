"""Tests of heterogeneous steps (`srun a : b`) in an ordinary job; their components share one step ID."""

from typing import Any

import pytest

from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs import srun_messages, steps
from flurm.bridge.nodes import control_messages
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.effects import NotifySruns, Rejected, SignalJob
from flurm.core.records.enums import Refusal
from flurm.slurm import step_ids
from flurm.slurm.launch.spec import StepKey
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.constants import NO_VAL, MessageType, StepFlag
from protocol.versions import Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context, make_step_request, make_two_node_job
from tests.support.core.world import ALICE, BOB


class TwoNodeJob:
    """A job running on n1 and n2, with helpers that send step requests for it."""

    def __init__(self) -> None:
        self.cluster, self.id = make_two_node_job()

    def wire_step_id(self, step_id: int = NO_VAL, component: int = NO_VAL) -> wire.StepId:
        return wire.StepId(0, self.id, step_id, component)

    def request(self, msg_type: int, record: Any, uid: int = ALICE) -> Any:
        """Dispatch a request, apply its command if it has one, and return the reply."""
        response = dispatch_request(msg_type, record, make_step_context(self.cluster, uid=uid))
        if not isinstance(response, ManagerCall):
            return response
        cluster, reply, self.effects = apply(self.cluster, response.command)
        self.cluster = snapshot.load(snapshot.dump(cluster))
        return reply

    def create_step(self, step_id: int, component: int, node: str, uid: int = ALICE, **fields: Any) -> Any:
        record = make_step_request(
            step_id=self.wire_step_id(step_id, component), node_list=node, **{"port": 7, "flags": 0} | fields
        )
        return self.request(MessageType.REQUEST_JOB_STEP_CREATE, record, uid)

    def list_steps(self, *ids: int) -> list[wire.StepInfo]:
        """Return the matching steps, without the batch step."""
        response = self.request(
            MessageType.REQUEST_JOB_STEP_INFO, wire.StepInfoRequest(step_id=self.wire_step_id(*ids))
        )
        return [info for info in response[1].job_steps if info.name != "batch"]

    def placements(self, *ids: int) -> list[tuple[int, int, str | None]]:
        """Return (step ID, component, nodes) for each matching step."""
        return [(info.step_id.step_id, info.step_id.step_het_comp, info.nodes) for info in self.list_steps(*ids)]


@pytest.fixture
def job() -> TwoNodeJob:
    """Return a job with step components 0+0 on n1 and 0+1 on n2."""
    job = TwoNodeJob()
    job.create_step(NO_VAL, 0, "n1")
    job.create_step(0, 1, "n2")
    return job


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
def test_credential_identifies_component(version):
    job = TwoNodeJob()
    job.create_step(NO_VAL, 0, "n1")
    _, response = steps.build_create_response(job.create_step(0, 1, "n2"), make_step_context(job.cluster, version))
    credential = unpack(wire.StepCreateResponse, pack(response, version), version).slurm_cred.credential
    assert (response.job_step_id, credential.step_id.step_id, credential.step_id.step_het_comp) == (0, 0, 1)
    assert credential.step_hostlist == "n2"


def test_components_share_step_id_and_can_be_queried_separately(job):
    job.create_step(NO_VAL, NO_VAL, "n1")
    assert job.placements() == [(0, 0, "n1"), (0, 1, "n2"), (1, NO_VAL, "n1")]
    assert (job.placements(0), job.placements(0, 1), job.placements(0, 2)) == (job.placements()[:2], [(0, 1, "n2")], [])
    layouts = (
        job.request(MessageType.REQUEST_STEP_LAYOUT, item)[1] for item in (job.wire_step_id(0), job.wire_step_id(0, 1))
    )
    assert [(item.node_list, item.task_cnt) for item in layouts] == [("n[1-2]", 2), ("n2", 1)]
    sbcast_response = job.request(MessageType.REQUEST_JOB_SBCAST_CRED, wire.SelectedStep(step_id=job.wire_step_id(0)))
    assert sbcast_response[1].node_list == "n[1-2]"


@pytest.mark.parametrize(
    "step_id,component,uid,flags,refusal",
    [
        (0, 1, ALICE, 0, Refusal.DUPLICATE_STEP_ID),
        (1, 1, ALICE, 0, Refusal.DUPLICATE_STEP_ID),  # An ordinary step has this ID.
        (2, 1, ALICE, 0, Refusal.DUPLICATE_STEP_ID),  # This ID is not assigned yet.
        (0, 2, ALICE, 0, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),  # Another component uses the node.
        (0, NO_VAL, ALICE, 0, Refusal.NOT_SUPPORTED),
        (NO_VAL, 0, ALICE, StepFlag.INTERACTIVE, Refusal.NOT_SUPPORTED),
        (0, 2, BOB, 0, Refusal.ACCESS_DENIED),
    ],
)
def test_rejected_component_changes_nothing(job, step_id, component, uid, flags, refusal):
    job.create_step(NO_VAL, NO_VAL, "n1")
    before = job.cluster.steps
    assert job.create_step(step_id, component, "n2", uid, flags=flags).code is refusal
    assert job.cluster.steps == before


def test_cancelling_step_signals_each_component_by_its_own_id(job):
    cancel = wire.KillStep(step_id=job.wire_step_id(0), signal=9)
    assert job.request(MessageType.REQUEST_CANCEL_JOB_STEP, cancel, BOB) == Rejected(Refusal.ACCESS_DENIED)
    job.request(MessageType.REQUEST_CANCEL_JOB_STEP, cancel)
    running = job.cluster.jobs[job.id]
    signals = (effect for effect in job.effects if isinstance(effect, SignalJob))
    to_nodes = [
        (effect.nodes, control_messages.build_signal(running, effect, version=Version.V24_11).step_id)
        for effect in signals
    ]
    assert to_nodes == [(("n1",), job.wire_step_id(0, 0)), (("n2",), job.wire_step_id(0, 1))]
    calls = (effect for effect in job.effects if isinstance(effect, NotifySruns))
    to_srun = [
        srun_messages.build_srun_messages(effect.event, job.id, effect.sruns[0][1], "", 0)[0][1] for effect in calls
    ]
    assert to_srun == [job.wire_step_id(0, 0), job.wire_step_id(0, 1)]


def test_default_component_on_node_matches_wire_value():
    assert StepKey(1).component == step_ids.to_wire(1, 0).step_het_comp


def test_components_complete_independently(job):
    job.request(MessageType.REQUEST_STEP_COMPLETE, wire.StepComplete(step_id=job.wire_step_id(0, 1), step_rc=3 << 8))
    assert (job.placements(), job.cluster.jobs[job.id].derived_exit_status) == ([(0, 0, "n1")], 3 << 8)


def test_time_limit_update_applies_to_all_components(job):
    job.request(MessageType.REQUEST_UPDATE_JOB_STEP, wire.StepUpdate(step=job.wire_step_id(0), time_limit=5))
    assert [info.time_limit for info in job.list_steps()] == [5, 5]
