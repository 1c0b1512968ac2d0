"""Tests of imported jobs whose steps are managed by Slurm's stepmgr on their first node."""

from flurm.bridge.jobs.stepmgr import reroute_to_stepmgr, stepmgr_to_forward_to
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.targets import Target
from protocol import messages as wire
from protocol.constants import NO_VAL, JobFlag, JobStateFlag, MessageType
from tests.support.bridge.import_builders import NOW_S, run_import, running_job_info
from tests.support.bridge.request_helpers import ALICE, dispatch_request, make_request_context

STEPMGR_FIELDS = {"bitflags": int(JobFlag.STEPMGR_ENABLED)}
IMPORTED = run_import([running_job_info(70000, "n2", **STEPMGR_FIELDS), running_job_info(70001)])
STEP = wire.StepId(0, 70000, 0, NO_VAL)


def context_for(uid=ALICE, release="24.11", state=IMPORTED.cluster):
    return make_request_context(uid, release=release, state=state)


def reroute_layout_request(step, request_context):
    return reroute_to_stepmgr(MessageType.REQUEST_STEP_LAYOUT, step, request_context)


def test_stepmgr_job_is_noted_unless_not_yet_launched():
    assert [note.about for note in IMPORTED.differences] == ["job 70000"]
    assert not run_import(
        [running_job_info(70000, job_state=1 | JobStateFlag.CONFIGURING, **STEPMGR_FIELDS)]
    ).cluster.steps


def test_owner_is_rerouted_to_stepmgr_if_client_supports_it():
    assert reroute_layout_request(STEP, context_for())[1].stepmgr == "n2"
    others = (
        (STEP, context_for(release="22.05")),
        (STEP, context_for(ALICE + 1)),
        (wire.StepId(0, 70001, 0, NO_VAL), context_for()),
    )
    assert [reroute_layout_request(*args) for args in others] == [None] * 3


def test_only_owners_step_signals_are_forwarded_to_stepmgr():
    def forwarding_target(step, request_context):
        return stepmgr_to_forward_to(MessageType.REQUEST_CANCEL_JOB_STEP, wire.KillStep(step), request_context)

    assert forwarding_target(STEP, context_for(release="22.05")).name == "n2"
    assert (
        forwarding_target(STEP, context_for(ALICE + 1)),
        forwarding_target(wire.StepId(0, 70000, NO_VAL, NO_VAL), context_for()),
    ) == (None, None)


def test_step_listing_names_stepmgr_nodes():
    _, response = dispatch_request(MessageType.REQUEST_JOB_STEP_INFO, wire.StepInfoRequest(step_id=STEP), context_for())
    assert [(job.job_id, job.stepmgr) for job in response.stepmgr_jobs] == [(70000, "n2")]


def test_controller_manages_steps_after_requeue():
    state = apply(IMPORTED.cluster, c.RequeueJob(0, Target(70000), now_s=NOW_S)).cluster
    assert reroute_layout_request(STEP, context_for(state=state)) is None
