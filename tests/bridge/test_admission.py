"""What a submission may not have, an update may not have either."""

import pytest

from flurm.core.effects import Rejected
from flurm.core.records.enums import PartitionState, Refusal
from protocol import messages as wire
from protocol.constants import MessageType
from tests.bridge.sent import ALICE, NOW_S, ROOT, ask, cluster, context, description, with_job

CLOSED = [
    ({"root_only": True}, Refusal.ACCESS_DENIED),
    ({"allow_groups": "no-such-group"}, Refusal.PARTITION_GROUP),
    ({"allow_alloc_nodes": "login[1-9]"}, Refusal.ACCESS_DENIED),
    ({"allow_alloc_nodes": "login[1-"}, Refusal.ACCESS_DENIED),
    ({"state": PartitionState.DRAIN}, Refusal.PARTITION_NOT_AVAIL),
    ({"state": PartitionState.INACTIVE}, Refusal.PARTITION_NOT_AVAIL),
]


def with_closed(how):
    state, job_id = with_job(cluster())
    partition = state.partitions["long"].with_(**how)
    return state.with_(partitions=state.partitions.set("long", partition)), job_id


def submitted(state, partition, uid=ALICE):
    record = description(partition=partition, user_id=uid, group_id=uid)
    return ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, context(uid, state=state))


def updated(state, job_id, uid=ALICE, **fields):
    record = wire.JobDescription(job_id_str=str(job_id), **fields)
    return ask(MessageType.REQUEST_UPDATE_JOB, record, context(uid, state=state))


@pytest.mark.keys("PartitionName.AllocNodes", "PartitionName.State")
@pytest.mark.parametrize(("how", "code"), CLOSED)
def test_a_closed_partition_takes_no_job_by_any_way(how, code):
    state, job_id = with_closed(how)
    assert submitted(state, "long") == updated(state, job_id, partition="long") == Rejected(code)


@pytest.mark.parametrize(("how", "code"), CLOSED)
def test_of_several_partitions_those_stay_that_are_open(how, code):
    state, job_id = with_closed(how)
    assert submitted(state, "long,debug").command.spec.partitions == ("debug",)
    assert updated(state, job_id, partition="long,debug").command.spec_changes["partitions"] == ("debug",)


def test_an_operator_moves_a_job_only_where_its_user_may_be():
    state, job_id = with_closed({"root_only": True})
    assert updated(state, job_id, ROOT, partition="long") == Rejected(Refusal.ACCESS_DENIED)
    assert submitted(state, "long", ROOT).command.spec.partitions == ("long",)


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
def test_other_things_that_an_update_may_not_ask_for(fields, code):
    state, job_id = with_job(cluster())
    assert updated(state, job_id, **fields) == Rejected(code)


def test_a_user_may_give_up_contiguous_nodes():
    state, job_id = with_job(cluster(), contiguous=1)
    assert updated(state, job_id, contiguous=0).command.spec_changes == {"contiguous": False}


def test_a_text_may_be_as_long_as_slurmctld_takes_it():
    state, job_id = with_job(cluster())
    assert updated(state, job_id, comment="x" * 1024).command.spec_changes == {"comment": "x" * 1024}
