"""The last task of an array shares the array's job ID; a numeric ID must select only that task."""

import pytest
from msgspec.structs import replace

from flurm.client.scontrol.update import empty_job_update
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.arrays import resolve_target
from flurm.core.records.steps import StepSpec
from protocol import messages as wire
from protocol.constants import BATCH_STEP, NO_VAL, JobStateFlag, KillFlag, MessageType
from protocol.versions import Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context
from tests.support.core.world import ALICE, ROOT, World

ARRAY_ID = 1


@pytest.fixture
def cluster():
    world = World(nodes=3)
    assert world.submit(array="1-3") == ARRAY_ID
    while world.schedule():
        pass
    assert len(world.cluster.active) == 3
    for job_id in sorted(world.cluster.active):
        world.do(c.CreateStep(now_s=world.now_s, user_id=ALICE, job_id=job_id, spec=StepSpec()))
    return world.cluster


def make_step_id(number=NO_VAL):
    return wire.StepId(0, ARRAY_ID, number, NO_VAL)


def test_srun_of_last_task_cancels_only_its_own_step(cluster):
    cancel = wire.KillStep(make_step_id(0), signal=9)
    assert (
        dispatch_request(MessageType.REQUEST_CANCEL_JOB_STEP, cancel, make_step_context(cluster)).command.job_id
        == ARRAY_ID
    )


@pytest.mark.parametrize(
    ("kind", "record", "tasks"),
    [
        ("CANCEL_JOB_STEP", wire.KillStep(make_step_id(), signal=9), [3]),
        ("CANCEL_JOB_STEP", wire.KillStep(make_step_id(BATCH_STEP), signal=9), [3]),
        ("JOB_REQUEUE", wire.RequeueJob(job_id=ARRAY_ID, flags=int(JobStateFlag.LAUNCH_FAILED)), [3]),
        ("SUSPEND", wire.SuspendJob(job_id=ARRAY_ID), [3]),
        ("UPDATE_JOB", replace(empty_job_update(""), job_id=ARRAY_ID, comment="x"), [3]),
        ("UPDATE_JOB", replace(empty_job_update("1"), comment="x"), [1, 2, 3]),
        ("KILL_JOB", wire.KillStep(sjob_id="1", signal=9, flags=int(KillFlag.ARRAY_TASK)), [3]),
        ("KILL_JOB", wire.KillStep(sjob_id="1", signal=9), [1, 2, 3]),
        ("JOB_REQUEUE", wire.RequeueJob(job_id_str="1"), [1, 2, 3]),
        ("SUSPEND", wire.SuspendJob(job_id_str="1"), [1, 2, 3]),
    ],
)
def test_numeric_id_selects_task_and_string_id_selects_array(cluster, kind, record, tasks):
    command = dispatch_request(
        MessageType[f"REQUEST_{kind}"], record, make_step_context(cluster, Version.V24_11, uid=ROOT)
    ).command
    assert sorted(job.array.task_id for job in resolve_target(cluster, command.target)) == tasks


def test_job_array_kill_flag_selects_all_tasks_in_22_05(cluster):
    record = wire.KillStep(sjob_id="1", signal=9, flags=int(KillFlag.JOB_ARRAY))
    command = dispatch_request(MessageType.REQUEST_KILL_JOB, record, make_step_context(cluster, Version.V22_05)).command
    assert len(resolve_target(cluster, command.target)) == 3


def test_prolog_failure_on_old_slurmd_ends_only_last_task():
    world = World(nodes=3)
    world.submit(array="1-3", requeue=False)
    while world.schedule():
        pass
    record = wire.RequeueJob(job_id=ARRAY_ID, flags=int(JobStateFlag.LAUNCH_FAILED | JobStateFlag.REQUEUE_HOLD))
    world.do(
        dispatch_request(
            MessageType.REQUEST_JOB_REQUEUE, record, make_step_context(world.cluster, Version.V22_05, uid=ROOT)
        ).command
    )
    assert [job.array.task_id for job in world.cluster.jobs.values() if job.state.is_finished] == [3]


@pytest.mark.parametrize(
    ("fields", "uid", "holds", "ended"),
    [
        ({"job_id": ARRAY_ID}, ROOT, False, [3]),
        ({"job_id": ARRAY_ID}, ROOT, True, []),
        ({"job_id": ARRAY_ID}, ALICE, False, []),
        ({"job_id_str": "1_3"}, ROOT, False, []),
        ({"job_id": ARRAY_ID + 1}, ROOT, False, []),
    ],
)
def test_prolog_failure_is_inferred_with_nohold_on_prolog_fail(fields, uid, holds, ended):
    world = World(nodes=3)
    world.submit(array="1-3", requeue=False)
    while world.schedule():
        pass
    for name, node in world.cluster.nodes.items():
        old = node.with_(facts=node.facts.with_(protocol_version=Version.V22_05, is_flurm=False))
        world.cluster = world.cluster.with_(nodes=world.cluster.nodes.set(name, old))
    request_context = make_step_context(world.cluster, Version.V22_05, uid, Config(nohold_on_prolog_fail=not holds))
    after = apply(
        world.cluster,
        dispatch_request(MessageType.REQUEST_JOB_REQUEUE, wire.RequeueJob(**fields), request_context).command,
    ).cluster
    assert [job.array.task_id for job in after.jobs.values() if job.state.is_finished] == ended
