"""Job updates must pass the same admission checks as submissions."""

import pytest

from flurm.core.effects import Rejected
from flurm.core.records.enums import PartitionState, Refusal
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import (
    ALICE,
    NOW_S,
    ROOT,
    add_pending_job,
    dispatch_request,
    make_job_description,
    make_recorded_cluster,
    make_request_context,
    make_restricted_cluster,
)

PARTITION_RESTRICTIONS = [
    ({"root_only": True}, Refusal.ACCESS_DENIED),
    ({"allow_groups": "no-such-group"}, Refusal.PARTITION_GROUP),
    ({"allow_alloc_nodes": "login[1-9]"}, Refusal.ACCESS_DENIED),
    ({"allow_alloc_nodes": "login[1-"}, Refusal.ACCESS_DENIED),
    ({"state": PartitionState.DRAIN}, Refusal.PARTITION_NOT_AVAIL),
    ({"state": PartitionState.INACTIVE}, Refusal.PARTITION_NOT_AVAIL),
]


def submit(state, partition, uid=ALICE):
    record = make_job_description(partition=partition, user_id=uid, group_id=uid)
    return dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, make_request_context(uid, state=state))


def update_job(state, job_id, uid=ALICE, **fields):
    record = wire.JobDescription(job_id_str=str(job_id), **fields)
    return dispatch_request(MessageType.REQUEST_UPDATE_JOB, record, make_request_context(uid, state=state))


@pytest.mark.keys("PartitionName.AllocNodes", "PartitionName.State")
@pytest.mark.parametrize(("restriction", "code"), PARTITION_RESTRICTIONS)
def test_restricted_partition_rejects_submission_and_update(restriction, code):
    state, job_id = make_restricted_cluster(restriction)
    assert submit(state, "long") == update_job(state, job_id, partition="long") == Rejected(code)


@pytest.mark.parametrize(("restriction", "code"), PARTITION_RESTRICTIONS)
def test_restricted_partitions_are_dropped_from_partition_list(restriction, code):
    state, job_id = make_restricted_cluster(restriction)
    assert submit(state, "long,debug").command.spec.partitions == ("debug",)
    assert update_job(state, job_id, partition="long,debug").command.spec_changes["partitions"] == ("debug",)


def test_operator_cannot_move_job_to_partition_denied_to_its_owner():
    state, job_id = make_restricted_cluster({"root_only": True})
    assert update_job(state, job_id, ROOT, partition="long") == Rejected(Refusal.ACCESS_DENIED)
    assert submit(state, "long", ROOT).command.spec.partitions == ("long",)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"reservation": "maintenance"}, Refusal.RESERVATION_INVALID),
        ({"deadline": NOW_S + 99}, Refusal.ACCESS_DENIED),
        ({"time_min": 9, "time_limit": 8}, Refusal.INVALID_TIME_MIN_LIMIT),
        ({"comment": "x" * 1025}, Refusal.PATHNAME_TOO_LONG),
        ({"contiguous": 1}, Refusal.ACCESS_DENIED),
        ({"core_spec": 1}, Refusal.ACCESS_DENIED),
    ],
)
def test_invalid_or_privileged_updates_are_rejected(fields, code):
    state, job_id = add_pending_job(make_recorded_cluster())
    assert update_job(state, job_id, **fields) == Rejected(code)


def test_user_can_clear_contiguous():
    state, job_id = add_pending_job(make_recorded_cluster(), contiguous=1)
    assert update_job(state, job_id, contiguous=0).command.spec_changes == {"contiguous": False}


def test_comment_of_slurms_maximum_length_is_accepted():
    state, job_id = add_pending_job(make_recorded_cluster())
    assert update_job(state, job_id, comment="x" * 1024).command.spec_changes == {"comment": "x" * 1024}
