"""Tests of allocation requests from salloc and standalone srun, and their responses."""

import pytest

from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs import allocations
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.enums import JobState, Reason, Refusal
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import AllocationComplete
from protocol.versions import Version
from tests.support.bridge.request_helpers import (
    ALICE,
    BOB,
    dispatch_request,
    make_job_description,
    make_request_context,
)
from tests.support.core.world import World


def request_allocation(**fields):
    record = make_job_description(script=None, environment=[], alloc_resp_port=4001, other_port=4002, **fields)
    return dispatch_request(MessageType.REQUEST_RESOURCE_ALLOCATION, record, make_request_context())


def test_allocation_is_a_job_with_response_ports_and_no_script():
    call = request_allocation()
    assert isinstance(call, ManagerCall) and isinstance(call.command, c.SubmitJob)
    spec = call.command.spec
    assert (call.command.script.digest, spec.response_host, spec.response_port, spec.notice_port) == (
        None, "127.0.0.1", 4001, 4002,
    )  # fmt: skip
    assert request_allocation(array_inx="0-3") == Rejected(Refusal.INVALID_ARRAY)


@pytest.mark.parametrize(
    ("release", "fields", "min_cpus_per_node"),
    [
        ("22.05", {"num_tasks": 5}, 4),
        ("22.05", {"num_tasks": 5, "cpus_per_task": 2}, 8),
        ("22.05", {"num_tasks": 5, "overcommit": 1}, 1),
        ("24.11", {"num_tasks": 5}, 1),
    ],
)
def test_old_salloc_gets_cpus_for_full_ntasks_per_node(release, fields, min_cpus_per_node):
    record = make_job_description(script=None, environment=[], min_nodes=2, ntasks_per_node=4, **fields)
    call = dispatch_request(MessageType.REQUEST_RESOURCE_ALLOCATION, record, make_request_context(release=release))
    assert (call.command.spec.min_cpus_per_node or 1) == min_cpus_per_node


def get_response(world, job):
    """Return the (message type, record) response to the allocation request of a job."""
    state = make_request_context(state=world.cluster)
    assert allocations.is_evaluated(world.job(job))
    return allocations.initial_response(job, state, "hello")


def test_response_reports_granted_nodes_or_pending_job():
    world = World()
    first = world.submit(num_tasks=4, min_cpus=4)
    assert not allocations.is_evaluated(world.job(first))
    second = world.submit()
    world.schedule()
    msg_type, granted = get_response(world, first)
    assert (msg_type, granted.node_list, granted.job_submit_user_msg) == (
        MessageType.RESPONSE_RESOURCE_ALLOCATION, "n[1-2]", "hello",
    )  # fmt: skip
    assert (get_response(world, second)[1].node_cnt, get_response(world, second)[1].error_code) == (0, 0)


@pytest.mark.parametrize(
    ("version", "environment"), [(Version.V24_11, []), (Version.V26_05, ["SLURM_TASKS_PER_NODE=2,1"])]
)
def test_newer_salloc_receives_tasks_per_node_for_mpirun(version, environment):
    world = World()
    job = world.start(num_tasks=3, min_cpus=3, protocol_version=version)
    assert get_response(world, job)[1].environment == environment


@pytest.mark.parametrize(
    ("reason", "code"),
    [
        (Reason.PARTITION_CONFIG, Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE),
        (Reason.NODE_NOT_AVAIL, Errno.ESLURM_NODE_NOT_AVAIL),
        (Reason.HELD_USER, Errno.ESLURM_JOB_HELD),
        (Reason.PARTITION_DOWN, Errno.ESLURM_PARTITION_DOWN),
        (Reason.RESERVATION, Errno.ESLURM_RESERVATION_NOT_USABLE),
        (Reason.PRIORITY, 0),
    ],
)
def test_pending_response_has_error_code_for_long_lasting_reasons(reason, code):
    world = World()
    job = world.submit()
    world.cluster = world.cluster.with_(jobs=world.cluster.jobs.set(job, world.job(job).with_(reason=reason)))
    assert get_response(world, job)[1].error_code == code


def test_immediate_allocation_that_cannot_start_is_cancelled():
    world = World()
    normal_job, immediate_job = world.submit(hold=True), world.submit(hold=True, immediate=True)
    state = make_request_context(state=world.cluster)
    assert allocations.cancel_if_immediate(normal_job, state) is None
    world.do(allocations.cancel_if_immediate(immediate_job, state))
    assert (world.state(immediate_job), world.job(immediate_job).reason) == (
        JobState.CANCELLED,
        world.job(normal_job).reason,
    )


@pytest.mark.parametrize(
    ("reason", "code"),
    [
        (Reason.RESOURCES, Errno.ESLURM_NODES_BUSY),
        (Reason.NODE_NOT_AVAIL, Errno.ESLURM_NODE_NOT_AVAIL),
        (Reason.PARTITION_DOWN, Errno.ESLURM_PARTITION_DOWN),
        (Reason.PARTITION_TIME_LIMIT, Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE),
        (Reason.LIMIT, Errno.ESLURM_ACCOUNTING_POLICY),
        (Reason.LICENSES, Errno.ESLURM_CAN_NOT_START_IMMEDIATELY),
    ],
)
def test_immediate_allocation_error_matches_pending_reason(reason, code):
    world = World()
    job = world.submit(immediate=True)
    assert allocations.immediate_error(world.job(job).with_(reason=reason)) is code


def test_only_owner_can_release_pending_allocation():
    world = World()
    record = AllocationComplete(job_id=world.submit())

    def release_as(uid):
        return dispatch_request(
            MessageType.REQUEST_COMPLETE_JOB_ALLOCATION, record, make_request_context(uid, state=world.cluster)
        )

    assert release_as(BOB) == Rejected(Refusal.USER_ID_MISSING)
    assert isinstance(release_as(ALICE).command, c.KillJob)


@pytest.mark.parametrize(("fields", "memory"), [({}, 0), ({"pn_min_memory": 300}, 300)])
def test_response_reports_requested_memory(fields, memory):
    world = World()
    job = world.do(request_allocation(**fields).command).job_id
    world.schedule()
    assert get_response(world, job)[1].pn_min_memory == memory


def test_allocation_cannot_be_requeued():
    world = World()
    assert world.requeue(world.start(response_port=4001)) == Rejected(Refusal.BATCH_ONLY)
