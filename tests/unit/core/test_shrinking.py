"""Tests for running jobs that continue with fewer nodes."""

import pytest

from flurm.bridge.info.jobs import job_info
from flurm.core import commands as c
from flurm.core.effects import NotifySruns, SignalJob, TerminateJob
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.steps import Srun
from protocol.versions import NEWEST
from tests.support.core.running_job import RunningJob
from tests.support.core.world import BOB, ROOT, World, rejection_code


def test_released_node_is_reused_after_epilog():
    job = RunningJob(nodes=3)
    other = job.submit()
    job.update(job.id, min_nodes=2)
    assert TerminateJob(job.id, ("n3",)) in job.effects
    assert (job.job(job.id).node_names, job.job(job.id).allocation.held.cpus) == (("n1", "n2"), 4)
    assert job.schedule() == []
    job.do(c.EpilogDone(now_s=job.now_s, job_id=job.id, node="n3"))
    assert (job.schedule(), job.state(job.id)) == ([other], JobState.RUNNING)


def test_suspended_job_can_shrink_and_resume():
    job = RunningJob(nodes=3)
    job.do(c.SuspendJob(ROOT, Target(job.id), now_s=job.now_s))
    job.update(job.id, min_nodes=2)
    assert (job.state(job.id), job.job(job.id).suspension.unacked_nodes) == (JobState.SUSPENDED, ("n1", "n2"))
    job.do(c.SuspendJob(ROOT, Target(job.id), resumes=True, now_s=job.now_s))
    assert [job.node(name).used.cpus for name in ("n1", "n2", "n3")] == [2, 2, 0]


@pytest.mark.parametrize(
    ("options", "expected_tasks"),
    [
        ({}, 2),
        ({"num_tasks": 6}, 4),
        ({"num_tasks": 3, "cpus_per_task": 2}, 2),
        ({"num_tasks": 3, "exclusive": 0}, 3),
        ({"num_tasks": 12, "overcommit": True}, 12),
    ],
)
def test_job_info_shows_reduced_task_count_and_resize_time(options, expected_tasks):
    world = World(nodes=3)
    job_id = world.start(min_nodes=3, **options)
    world.now_s += 10
    world.update(job_id, min_nodes=2)
    info = job_info(world.cluster, world.job(job_id), NEWEST, 0, str)
    assert (info.num_tasks, info.resize_time) == (expected_tasks, world.now_s)
    world.requeue(job_id)
    assert job_info(world.cluster, world.job(job_id), NEWEST, 0, str).resize_time == 0


def test_step_is_killed_only_on_released_node():
    job = RunningJob(nodes=3)
    wide, narrow = job.step(nodes=3, tasks=3, srun=Srun(port=4002)), job.step(required_nodes="n3")
    job.update(job.id, required_nodes="n[1,3]")
    notifications = [effect for effect in job.effects if isinstance(effect, SignalJob | NotifySruns)]
    assert notifications == [SignalJob(job.id, ("n2",), 9, step_id=wide.id)]
    job.end_step(wide, 0, 0)
    job.end_step(wide, 2, 2)
    assert job.steps.running == (narrow,)


def test_step_is_killed_everywhere_if_released_node_is_unresponsive():
    job = RunningJob()
    wide = job.step(nodes=2, tasks=2)
    job.do(c.NodesMissing(now_s=job.now_s, names=("n2",), down=False))
    job.update(job.id, min_nodes=1)
    assert SignalJob(job.id, ("n1", "n2"), 9, step_id=wide.id) in job.effects


def test_step_already_finished_on_released_node_is_unaffected():
    job = RunningJob()
    wide = job.step(nodes=2, tasks=2)
    job.end_step(wide, 1, 1)
    job.update(job.id, min_nodes=1)
    assert not any(isinstance(item, SignalJob) for item in job.effects)
    assert [item.exit_status for item in job.steps.running] == [0]


@pytest.mark.parametrize(
    ("changes", "refusal"),
    [
        ({"min_nodes": 3}, Refusal.NOT_SUPPORTED),
        ({"min_nodes": 0}, Refusal.INVALID_NODE_COUNT),
        ({"required_nodes": "n2"}, Refusal.INVALID_NODE_NAME),
        ({"required_nodes": "n[1,9]"}, Refusal.INVALID_NODE_NAME),
        ({"required_nodes": "n["}, Refusal.INVALID_NODE_NAME),
        ({"min_nodes": 1, "features": "x"}, Refusal.JOB_NOT_PENDING),
    ],
)
def test_rejected_resize_keeps_nodes(changes, refusal):
    job = RunningJob()
    assert rejection_code(job.update(job.id, **changes)) is refusal
    assert job.job(job.id).node_names == ("n1", "n2")


def test_user_cannot_shrink_another_users_job():
    job = RunningJob()
    assert rejection_code(job.update(job.id, BOB, min_nodes=1)) is Refusal.USER_ID_MISSING


@pytest.mark.parametrize(("lost", "state"), [("n2", JobState.RUNNING), ("n1", JobState.PENDING)])
def test_no_kill_job_survives_loss_of_any_node_but_batch_host(lost, state):
    job = RunningJob(kill_on_node_fail=False)
    job.do(c.NodesMissing(now_s=job.now_s, names=(lost,), down=True))
    assert (job.state(job.id), job.node(lost).jobs, job.node(lost).lost) == (state, (), (job.id,))


def test_node_failure_kills_step_without_no_kill():
    job = RunningJob(kill_on_node_fail=False)
    plain, _ = (job.step(nodes=2, tasks=2, overlap=True, outlives_nodes=flag) for flag in (False, True))
    job.do(c.NodesMissing(now_s=job.now_s, names=("n2",), down=True))
    assert [effect.step_id for effect in job.effects if isinstance(effect, SignalJob)] == [plain.id]
