"""Tests of SchedulerParameters and SlurmctldParameters options that relax or tighten request checks."""

import pytest

from flurm.config.slurmconf.parameters import option_support, split_options
from flurm.core.effects import Done, Rejected, Submitted
from flurm.core.records.enums import Refusal
from flurm.core.records.triggers import TriggerKind, TriggerResource
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite


def submit(site, **fields):
    """Submit a job as alice and return its ID, or the rejection code."""
    reply = site.send_rpc(
        MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(user_id=ALICE, group_id=ALICE, **fields)
    )
    site.wait()
    return reply.job_id if isinstance(reply, Submitted) else reply.code


def update(site, job, uid=ALICE, **fields):
    """Update a job and return the rejection code, or None on success."""
    reply = site.send_rpc(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job), **fields), uid)
    return reply.code if isinstance(reply, Rejected) else None


@pytest.mark.keys("SchedulerParameters.allow_zero_lic")
def test_allow_zero_lic_queues_oversized_license_request_without_blocking():
    site = SchedulingSite("SchedulerParameters=allow_zero_lic", "Licenses=mat:2")
    jobs = submit(site, licenses="mat:3"), submit(site)
    assert site.states(*jobs) == "PENDING RUNNING"
    assert submit(site, licenses="other") is Refusal.INVALID_LICENSES
    assert update(site, jobs[0], licenses="mat:4") is None
    trial = site.send_rpc(
        MessageType.REQUEST_JOB_WILL_RUN, make_job_description(user_id=ALICE, group_id=ALICE, licenses="mat:3")
    )
    assert trial == Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)


@pytest.mark.keys("SchedulerParameters.ignore_prefer_validation")
def test_a_job_may_prefer_a_feature_that_no_node_has():
    site = SchedulingSite("SchedulerParameters=ignore_prefer_validation")
    assert site.states(site.run(prefer="soon")) == "RUNNING"
    assert update(site, site.submit(), prefer="soon") is None
    assert (site.submit(prefer="a&("), site.submit(features="soon")) == (
        Refusal.INVALID_PREFER,
        Refusal.INVALID_FEATURE,
    )


@pytest.mark.keys("SchedulerParameters.ignore_constraint_validation")
def test_a_job_may_wait_for_a_feature_that_no_node_has():
    site = SchedulingSite("SchedulerParameters=ignore_constraint_validation", "EnforcePartLimits=ALL")
    job = site.run(features="soon")
    assert site.states(job, site.run()) == "PENDING RUNNING"
    assert update(site, job, features="later") is None
    assert site.submit(features="soon", min_nodes=9, num_tasks=9) is site.submit(min_nodes=9, num_tasks=9)
    assert site.submit(prefer="soon") is Refusal.INVALID_PREFER


@pytest.mark.keys("SchedulerParameters.disable_job_shrink")
@pytest.mark.parametrize("uid", [ALICE, 0])
def test_disable_job_shrink_rejects_resizing(uid):
    site = SchedulingSite("SchedulerParameters=disable_job_shrink")
    job = site.run(2, min_nodes=2)
    assert update(site, job, uid, min_nodes=1) is update(site, job, uid, req_nodes="n1") is Refusal.NOT_SUPPORTED
    assert update(site, job, uid, min_nodes=2) is None
    assert len(site.job(job).node_names) == 2


@pytest.mark.keys("SchedulerParameters.max_submit_line_size")
def test_max_submit_line_size_is_enforced():
    site = SchedulingSite("SchedulerParameters=max_submit_line_size=100")
    assert site.states(submit(site, submit_line="x" * 100)) == "RUNNING"
    assert submit(site, submit_line="x" * 101) is Refusal.PATHNAME_TOO_LONG


@pytest.mark.keys("SlurmctldParameters.user_resv_delete")
def test_user_resv_delete_lets_reservation_users_delete_it():
    site = SchedulingSite("SlurmctldParameters=user_resv_delete")
    site.reserve(nodes="n1")
    delete = MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName("r")
    assert (site.send_rpc(*delete, BOB).code, site.send_rpc(*delete, ALICE)) == (Refusal.USER_ID_MISSING, Done())


@pytest.mark.keys("SlurmctldParameters.disable_triggers")
def test_disable_triggers_rejects_new_triggers():
    site = SchedulingSite("SlurmctldParameters=disable_triggers")
    trigger = wire.Trigger(
        trigger_array_res_type=TriggerResource.NODE,
        trigger_array_trig_type=TriggerKind.DOWN,
        trigger_array_program="/bin/true",
    )
    reply = site.send_rpc(MessageType.REQUEST_TRIGGER_SET, wire.TriggerMessage([trigger]), 0)
    assert reply == Rejected(Refusal.DISABLED)


def test_ignored_slurm_option_is_not_reported_as_typo():
    options = split_options("SchedulerParameters", "bf_max_job_start=100,sbatch_wait_nodes,bf_windw=60")
    messages = [option_support("SchedulerParameters", option, row)[1] for option, row, _ in options]
    assert ["did you mean" in message for message in messages] == [False, False, True]
