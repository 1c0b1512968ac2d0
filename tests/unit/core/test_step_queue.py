"""Tests for steps without an attached srun, which the leader queues and launches."""

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import LaunchStep, NotifySruns, SignalJob, SrunEvent, StepCreated
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import Srun
from flurm.core.recovery import outstanding_effects
from flurm.storage.state import referenced_blobs
from tests.support.core.running_job import RunningJob
from tests.support.core.world import ALICE, ROOT, rejection_code

FULL_SIZE_STEP = {"nodes": 2, "tasks": 4, "launch_digests": ("what", "environment")}
BOTH_NODES = ("n1", "n2")


def acknowledge_launch(job, node, **options):
    job.do(c.StepLaunched(job.id, 0, 0, node, now_s=job.now_s, **options))


def cancel(job, step_id):
    job.do(c.KillStep(now_s=job.now_s, user_id=ALICE, job_id=job.id, step_id=step_id))


def test_queued_steps_get_ids_immediately_and_start_in_order():
    job = RunningJob()
    first = job.step(**FULL_SIZE_STEP)
    assert LaunchStep(job.id, 0, BOTH_NODES) in job.effects
    assert [job.request_step(**FULL_SIZE_STEP) for _ in range(3)] == [
        StepCreated(job.id, number) for number in (1, 2, 3)
    ]
    cancel(job, 1)
    job.end_step(first)
    assert LaunchStep(job.id, 2, BOTH_NODES) in job.effects
    assert [step.id for step in job.steps.queued] == [3]


def test_queued_step_does_not_start_while_job_is_suspended():
    job = RunningJob()
    first = job.step(**FULL_SIZE_STEP)
    job.request_step(**FULL_SIZE_STEP)
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id)))
    job.end_step(first)
    assert not job.steps.running
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id), resumes=True))
    assert LaunchStep(job.id, 1, BOTH_NODES) in job.effects and not job.steps.queued


def test_step_that_can_never_fit_is_rejected():
    assert rejection_code(RunningJob().request_step(**FULL_SIZE_STEP | {"tasks": 5})) is Refusal.TOO_MANY_REQUESTED_CPUS


def test_new_leader_can_finish_partial_launch():
    job = RunningJob()
    job.step(**FULL_SIZE_STEP)
    job.request_step(**FULL_SIZE_STEP | {"launch_digests": ("later", "environment")})
    acknowledge_launch(job, "n1")
    cluster = snapshot.load(snapshot.dump(job.cluster))
    assert outstanding_effects(cluster) == (LaunchStep(job.id, 0, ("n2",)),)
    assert referenced_blobs(cluster) >= {"what", "later", "environment"}


def test_rejected_or_cancelled_launch_is_killed_after_all_nodes_respond():
    for is_refused in (True, False):
        job = RunningJob()
        job.step(**FULL_SIZE_STEP)
        acknowledge_launch(job, "n1", is_refused=is_refused)
        if not is_refused:
            cancel(job, 0)
        acknowledge_launch(job, "n2")
        assert SignalJob(job.id, BOTH_NODES, 9, step_id=0) in job.effects


def test_watcher_is_notified_after_last_step_and_after_failover():
    job = RunningJob()
    watch = c.WatchSteps(now_s=job.now_s, job_id=job.id, watcher=Srun(port=7))
    assert rejection_code(job.do(watch)) is Refusal.STEPS_DRAINED
    first, _ = job.step(**FULL_SIZE_STEP), job.request_step(**FULL_SIZE_STEP)
    job.do(watch)
    call = NotifySruns(job.id, ((watch.watcher, None),), SrunEvent.DRAINED)
    job.end_step(first)
    assert call not in job.effects
    job.end_step(job.steps.find(1))
    assert call in job.effects and call in outstanding_effects(job.cluster)
