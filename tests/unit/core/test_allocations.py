"""Tests for interactive allocations (jobs without a script) and notifications to their clients."""

from flurm.core import commands as c
from flurm.core.effects import NotifySruns, SrunEvent
from flurm.core.jobs import interactive
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.steps import StepSpec
from tests.support.core.world import World

RESPONSE_PORT, NOTICE_PORT = 4001, 4002


def submit_allocation(world, **options):
    return world.submit(response_host="10.0.0.9", response_port=RESPONSE_PORT, notice_port=NOTICE_PORT, **options)


def notified_ports(world):
    """Return the client ports that the last command sent notifications to."""
    calls = [effect for effect in world.effects if isinstance(effect, NotifySruns)]
    return [srun.port for call in calls for srun, _ in call.sruns]


def test_idle_allocation_survives_registration_that_omits_it():
    world = World()
    job = submit_allocation(world)
    assert world.schedule() == [job]
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=0))
    world.now_s += 1000
    world.register("n1")
    assert world.state(job) is JobState.RUNNING


def test_client_is_notified_of_end_unless_it_released_the_allocation():
    for ended_by_client in (True, False):
        world = World()
        job = submit_allocation(world)
        world.schedule()
        if ended_by_client:
            world.do(c.BatchEnded(now_s=world.now_s, job_id=job, node="n1", exit_status=0))
        else:
            world.kill(job)
        assert world.job(job).is_completing
        assert notified_ports(world) == ([] if ended_by_client else [NOTICE_PORT])


def test_cancelling_pending_allocation_notifies_client():
    world = World()
    job = submit_allocation(world)
    world.kill(job)
    assert (world.state(job), notified_ports(world)) == (JobState.CANCELLED, [RESPONSE_PORT, NOTICE_PORT])


def test_cancelling_batch_job_notifies_no_client():
    world = World()
    job = world.start()
    world.kill(job)
    assert notified_ports(world) == []


def test_node_failure_ends_allocation():
    world = World()
    job = submit_allocation(world)
    world.schedule()
    world.do(c.NodesMissing(now_s=world.now_s, names=("n1",), down=True))
    assert (world.state(job), notified_ports(world)) == (JobState.NODE_FAIL, [NOTICE_PORT, NOTICE_PORT])
    assert [effect.event for effect in world.effects if isinstance(effect, NotifySruns)] == [
        SrunEvent.NODE_LOST,
        SrunEvent.OVER,
    ]


def test_allocation_is_not_requeued_after_launch_failure():
    world = World()
    job = submit_allocation(world)
    world.schedule()
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=0, error="no"))
    assert (world.state(job), notified_ports(world)) == (JobState.CANCELLED, [NOTICE_PORT])


def test_abandoned_allocation_ends_only_without_running_steps():
    world = World()
    job = submit_allocation(world)
    world.schedule()
    world.do(c.CreateStep(now_s=world.now_s, user_id=world.job(job).spec.user_id, job_id=job, spec=StepSpec()))
    world.do(c.SubmitterGone(now_s=world.now_s, job_id=job))
    assert world.state(job) is JobState.RUNNING
    world.do(c.StepEnded(now_s=world.now_s, job_id=job, step_id=0))
    world.do(c.SubmitterGone(now_s=world.now_s, job_id=job))
    assert (world.state(job), world.job(job).reason) == (JobState.TIMEOUT, Reason.INACTIVE_LIMIT)


def test_message_for_pending_allocation_goes_to_notice_port():
    world = World()
    (call,) = interactive.notify_client(world.job(submit_allocation(world)), SrunEvent.MESSAGE, "hello")
    assert [srun.port for srun, _ in call.sruns] == [NOTICE_PORT]
