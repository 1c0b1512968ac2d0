"""What salloc, and srun outside of a job, ask for and are told."""

import pytest

from flurm.bridge.calls import Call
from flurm.bridge.jobs import allocations
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.enums import JobState, Reason, Refusal
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import AllocationComplete
from protocol.versions import Version
from tests.bridge.sent import ALICE, BOB, ask, context, description
from tests.core.world import World


def asked(**fields):
    record = description(script=None, environment=[], alloc_resp_port=4001, other_port=4002, **fields)
    return ask(MessageType.REQUEST_RESOURCE_ALLOCATION, record, context())


def test_an_allocation_is_a_job_without_a_script_that_somebody_waits_for():
    call = asked()
    assert isinstance(call, Call) and isinstance(call.command, c.SubmitJob)
    spec = call.command.spec
    assert (call.command.script.digest, spec.response_host, spec.response_port, spec.notice_port) == (
        None, "127.0.0.1", 4001, 4002,
    )  # fmt: skip
    assert asked(array_inx="0-3") == Rejected(Refusal.INVALID_ARRAY)


@pytest.mark.parametrize(
    ("release", "fields", "least"),
    [
        ("22.05", {"num_tasks": 5}, 4),
        ("22.05", {"num_tasks": 5, "cpus_per_task": 2}, 8),
        ("22.05", {"num_tasks": 5, "overcommit": 1}, 1),
        ("24.11", {"num_tasks": 5}, 1),
    ],
)
def test_an_old_salloc_gets_the_cpus_of_all_the_tasks_that_it_will_count(release, fields, least):
    record = description(script=None, environment=[], min_nodes=2, ntasks_per_node=4, **fields)
    call = ask(MessageType.REQUEST_RESOURCE_ALLOCATION, record, context(release=release))
    assert (call.command.spec.min_cpus_per_node or 1) == least


def told(world, job):
    state = context(state=world.cluster)
    assert allocations.is_decided(world.job(job))
    return allocations.answer(job, state, "hello")


def test_whoever_asks_is_told_what_he_has_got_or_that_he_waits():
    world = World()
    first = world.submit(num_tasks=4, min_cpus=4)
    assert not allocations.is_decided(world.job(first))
    second = world.submit()
    world.schedule()
    msg_type, granted = told(world, first)
    assert (msg_type, granted.node_list, granted.job_submit_user_msg) == (
        MessageType.RESPONSE_RESOURCE_ALLOCATION, "n[1-2]", "hello",
    )  # fmt: skip
    assert (told(world, second)[1].node_cnt, told(world, second)[1].error_code) == (0, 0)


@pytest.mark.parametrize(
    ("version", "environment"), [(Version.V24_11, []), (Version.V26_05, ["SLURM_TASKS_PER_NODE=2,1"])]
)
def test_a_newer_salloc_is_told_the_tasks_of_each_node_which_mpirun_needs(version, environment):
    world = World()
    job = world.start(num_tasks=3, min_cpus=3, protocol_version=version)
    assert told(world, job)[1].environment == environment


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
def test_whoever_waits_is_told_why_where_that_may_take_long(reason, code):
    world = World()
    job = world.submit()
    world.cluster = world.cluster.with_(jobs=world.cluster.jobs.set(job, world.job(job).with_(reason=reason)))
    assert told(world, job)[1].error_code == code


def test_who_would_not_wait_leaves_no_job_behind():
    world = World()
    patient, hasty = world.submit(hold=True), world.submit(hold=True, immediate=True)
    state = context(state=world.cluster)
    assert allocations.withdrawal(patient, state) is None
    world.do(allocations.withdrawal(hasty, state))
    assert (world.state(hasty), world.job(hasty).reason) == (JobState.CANCELLED, world.job(patient).reason)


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
def test_who_would_not_wait_is_told_of_busy_nodes_only_where_they_are_the_reason(reason, code):
    world = World()
    job = world.submit(immediate=True)
    assert allocations.why_not_at_once(world.job(job).with_(reason=reason)) is code


def test_an_allocation_is_given_up_by_its_owner_alone_before_it_has_begun_as_well():
    world = World()
    record = AllocationComplete(job_id=world.submit())

    def given_up(uid):
        return ask(MessageType.REQUEST_COMPLETE_JOB_ALLOCATION, record, context(uid, state=world.cluster))

    assert given_up(BOB) == Rejected(Refusal.USER_ID_MISSING)
    assert isinstance(given_up(ALICE).command, c.KillJob)


@pytest.mark.parametrize(("fields", "memory"), [({}, 0), ({"pn_min_memory": 300}, 300)])
def test_an_allocation_is_told_the_memory_that_was_asked_for(fields, memory):
    world = World()
    job = world.do(asked(**fields).command).job_id
    world.schedule()
    assert told(world, job)[1].pn_min_memory == memory


def test_an_allocation_is_no_batch_job_that_could_be_requeued():
    world = World()
    assert world.requeue(world.start(response_port=4001)) == Rejected(Refusal.BATCH_ONLY)
