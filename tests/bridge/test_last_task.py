"""The last task of an array has the array's id as its own: a request that names it by number means no other task."""

import pytest
from msgspec.structs import replace

from flurm.client.scontrol.update import empty_job_change
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.arrays import records_named
from flurm.core.records.steps import StepSpec
from protocol import messages as wire
from protocol.constants import BATCH_STEP, NO_VAL, JobStateFlag, KillFlag, MessageType
from protocol.versions import Version
from tests.bridge.sent import ask
from tests.bridge.test_steps import context
from tests.core.world import ALICE, ROOT, World

ARRAY = 1


@pytest.fixture
def cluster():
    world = World(nodes=3)
    assert world.submit(array="1-3") == ARRAY
    while world.schedule():
        pass
    assert len(world.cluster.active) == 3
    for job_id in sorted(world.cluster.active):
        world.do(c.CreateStep(now_s=world.now_s, user_id=ALICE, job_id=job_id, spec=StepSpec()))
    return world.cluster


def step(number=NO_VAL):
    return wire.StepId(0, ARRAY, number, NO_VAL)


def test_its_srun_cancels_its_own_step(cluster):
    cancel = wire.KillStep(step(0), signal=9)
    assert ask(MessageType.REQUEST_CANCEL_JOB_STEP, cancel, context(cluster)).command.job_id == ARRAY


@pytest.mark.parametrize(
    ("kind", "record", "tasks"),
    [
        ("CANCEL_JOB_STEP", wire.KillStep(step(), signal=9), [3]),
        ("CANCEL_JOB_STEP", wire.KillStep(step(BATCH_STEP), signal=9), [3]),
        ("JOB_REQUEUE", wire.RequeueJob(job_id=ARRAY, flags=int(JobStateFlag.LAUNCH_FAILED)), [3]),
        ("SUSPEND", wire.SuspendJob(job_id=ARRAY), [3]),
        ("UPDATE_JOB", replace(empty_job_change(""), job_id=ARRAY, comment="x"), [3]),
        ("UPDATE_JOB", replace(empty_job_change("1"), comment="x"), [1, 2, 3]),
        ("KILL_JOB", wire.KillStep(sjob_id="1", signal=9, flags=int(KillFlag.ARRAY_TASK)), [3]),
        ("KILL_JOB", wire.KillStep(sjob_id="1", signal=9), [1, 2, 3]),
        ("JOB_REQUEUE", wire.RequeueJob(job_id_str="1"), [1, 2, 3]),
        ("SUSPEND", wire.SuspendJob(job_id_str="1"), [1, 2, 3]),
    ],
)
def test_a_number_means_the_task_and_a_text_the_array(cluster, kind, record, tasks):
    command = ask(MessageType[f"REQUEST_{kind}"], record, context(cluster, Version.V24_11, uid=ROOT)).command
    assert sorted(job.array.task_id for job in records_named(cluster, command.target)) == tasks


def test_the_flag_for_a_single_task_once_meant_all(cluster):
    record = wire.KillStep(sjob_id="1", signal=9, flags=int(KillFlag.JOB_ARRAY))
    command = ask(MessageType.REQUEST_KILL_JOB, record, context(cluster, Version.V22_05)).command
    assert len(records_named(cluster, command.target)) == 3


def test_an_old_slurmd_whose_prolog_has_failed_is_given_no_cause_to_cancel_the_array():
    world = World(nodes=3)
    world.submit(array="1-3", requeue=False)
    while world.schedule():
        pass
    record = wire.RequeueJob(job_id=ARRAY, flags=int(JobStateFlag.LAUNCH_FAILED | JobStateFlag.REQUEUE_HOLD))
    world.do(ask(MessageType.REQUEST_JOB_REQUEUE, record, context(world.cluster, Version.V22_05, uid=ROOT)).command)
    assert [job.array.task_id for job in world.cluster.jobs.values() if job.state.is_finished] == [3]


@pytest.mark.parametrize(
    ("asked", "uid", "holds", "ended"),
    [
        ({"job_id": ARRAY}, ROOT, False, [3]),
        ({"job_id": ARRAY}, ROOT, True, []),
        ({"job_id": ARRAY}, ALICE, False, []),
        ({"job_id_str": "1_3"}, ROOT, False, []),
        ({"job_id": ARRAY + 1}, ROOT, False, []),
    ],
)
def test_nor_where_the_site_holds_no_job_for_its_prolog_and_slurmd_names_no_cause(asked, uid, holds, ended):
    world = World(nodes=3)
    world.submit(array="1-3", requeue=False)
    while world.schedule():
        pass
    for name, node in world.cluster.nodes.items():
        old = node.with_(facts=node.facts.with_(protocol_version=Version.V22_05, is_flurm=False))
        world.cluster = world.cluster.with_(nodes=world.cluster.nodes.set(name, old))
    asker = context(world.cluster, Version.V22_05, uid, Config(nohold_on_prolog_fail=not holds))
    after = apply(world.cluster, ask(MessageType.REQUEST_JOB_REQUEUE, wire.RequeueJob(**asked), asker).command).cluster
    assert [job.array.task_id for job in after.jobs.values() if job.state.is_finished] == ended
