"""Core replies must be converted to the response messages that slurmctld sends."""

import pytest

from flurm.bridge import replies
from flurm.bridge.requests import lookup_rpc
from flurm.core.effects import Done, Rejected, Results, Submitted, TargetResult
from flurm.core.records.enums import Refusal
from flurm.slurm.step_ids import format_selected_job
from protocol.codec import encode_body
from protocol.constants import BATCH_STEP, MessageType
from tests.support.bridge.request_helpers import RELEASES, VERSIONS, make_request_context, recorded_message

UPDATE, SUBMIT = MessageType.REQUEST_UPDATE_JOB, MessageType.REQUEST_SUBMIT_BATCH_JOB
REGISTER = MessageType.MESSAGE_NODE_REGISTRATION_STATUS


def to_response(request, reply, release="22.05"):
    """Convert a core reply to (message type, record) and check that the record can be encoded."""
    msg_type, record = replies.to_wire(lookup_rpc(request).form, reply, make_request_context(release=release))
    encode_body(msg_type, record, VERSIONS[release])
    return msg_type, record


@pytest.mark.parametrize("refusal", list(Refusal))
def test_every_rejection_has_an_error_code(refusal):
    assert replies.errno_for(refusal) > 0


@pytest.mark.parametrize("release", RELEASES)
def test_a_submitted_job_gets_its_id_and_the_message(release):
    msg_type, record = to_response(SUBMIT, Submitted(7, "welcome"), release)
    assert msg_type == MessageType.RESPONSE_SUBMIT_BATCH_JOB
    assert (record.job_id, record.step_id, record.error_code) == (7, BATCH_STEP, 0)
    assert (record.step.job_id, record.job_submit_user_msg) == (7, "welcome")


def test_rejection_with_message_includes_it():
    rejected = Rejected(Refusal.INVALID_PARTITION_NAME, "invalid partition specified: nosuch")
    msg_type, record = to_response(SUBMIT, rejected)
    assert msg_type == MessageType.RESPONSE_SLURM_RC_MSG
    assert (record.return_code, record.err_msg) == (2000, "invalid partition specified: nosuch")


def test_rejection_without_message_is_plain_return_code():
    assert to_response(SUBMIT, Rejected(Refusal.MAX_JOBS)) == to_response(UPDATE, Rejected(Refusal.MAX_JOBS))
    msg_type, record = to_response(SUBMIT, Rejected(Refusal.MAX_JOBS))
    assert (msg_type, record.return_code) == (MessageType.RESPONSE_SLURM_RC, 11)
    assert to_response(UPDATE, Rejected(Refusal.PERMISSION))[1].return_code == 13


def test_update_response_has_message_field_since_23_02():
    assert to_response(UPDATE, Done(), "22.05")[0] == MessageType.RESPONSE_SLURM_RC
    assert to_response(UPDATE, Done(), "24.11")[0] == MessageType.RESPONSE_SLURM_RC_MSG
    assert to_response(MessageType.REQUEST_KILL_JOB, Done(), "24.11")[0] == MessageType.RESPONSE_SLURM_RC


def test_array_update_reports_result_per_task():
    results = Results((TargetResult("5_1"), TargetResult("5_2", Refusal.ALREADY_DONE)))
    msg_type, record = to_response(UPDATE, results, "24.11")
    assert msg_type == MessageType.RESPONSE_JOB_ARRAY_ERRORS
    assert [(task.job_array_id, task.error_code) for task in record.job_array] == [("5_1", 0), ("5_2", 2021)]


@pytest.mark.parametrize(
    ("codes", "expected"),
    [((None, Refusal.ALREADY_DONE), 0), ((Refusal.ALREADY_DONE, Refusal.TRANSITION_STATE_NO_UPDATE), 2021)],
)
def test_scancel_gets_one_return_code_for_array(codes, expected):
    results = Results(tuple(TargetResult(f"5_{task}", code) for task, code in enumerate(codes)))
    msg_type, record = to_response(MessageType.REQUEST_KILL_JOB, results)
    assert (msg_type, record.return_code) == (MessageType.RESPONSE_SLURM_RC, expected)


def test_kill_jobs_response_lists_only_failures():
    results = Results((TargetResult("5"), TargetResult("6_2", Refusal.ACCESS_DENIED)))
    msg_type, record = to_response(MessageType.REQUEST_KILL_JOBS, results, "24.11")
    assert msg_type == MessageType.RESPONSE_KILL_JOBS
    assert [(job.error_code, job.id.step_id.job_id, job.id.array_task_id) for job in record.jobs] == [(2002, 6, 2)]


@pytest.mark.parametrize("name", ["6", "6_0", "6+1", "6+0", "6_[1-3,7]"])
def test_kill_jobs_failure_echoes_requested_job_id(name):
    _, record = to_response(
        MessageType.REQUEST_KILL_JOBS, Results((TargetResult(name, Refusal.ACCESS_DENIED),)), "24.11"
    )
    assert [(format_selected_job(job.id), job.real_job_id) for job in record.jobs] == [(name, 6)]


@pytest.mark.parametrize("release", RELEASES)
def test_registration_response_lists_tres(release):
    msg_type, record = to_response(REGISTER, Done(), release)
    recorded_tres = recorded_message(release, "startup-slurmd", "RESPONSE_NODE_REGISTRATION").tres_list
    standard = [tres for tres in recorded_tres if tres.id < 1000]
    assert msg_type == MessageType.RESPONSE_NODE_REGISTRATION
    assert [(t.id, t.type, t.name, t.count) for t in record.tres_list] == [
        (t.id, t.type, t.name, t.count) for t in standard
    ]


def test_rejected_registration_gets_error_code():
    msg_type, record = to_response(REGISTER, Rejected(Refusal.INVALID_NODE_NAME))
    assert (msg_type, record.return_code) == (MessageType.RESPONSE_SLURM_RC, 2018)
