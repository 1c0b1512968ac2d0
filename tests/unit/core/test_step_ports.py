"""Tests of the ports that steps reserve."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import WakeMoreSruns
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import StepSpec
from flurm.core.recovery import outstanding_effects
from flurm.core.steps.ports import format_ports
from tests.support.core.running_job import RunningJob
from tests.support.core.world import ALICE, World, rejection_code

ASYNC_STEP = {"port_range": (100, 102), "launch_digests": ("parameters", "environment"), "overlap": True}


def test_steps_get_distinct_ports_while_the_range_lasts():
    world = World()
    job = world.start()
    for count in (6, 0, 4, 3):
        spec = StepSpec(overlap=True, port_range=(100, 105), port_count=count)
        world.do(c.CreateStep(now_s=world.now_s, user_id=world.job(job).spec.user_id, job_id=job, spec=spec))
    steps = world.cluster.steps[job]
    assert [format_ports(step.ports) for step in steps.running] == ["100-101", "102-104"]
    assert len(steps.waiting) == 1


def test_queued_step_gets_the_ports_of_the_step_before_it():
    job = RunningJob(nodes=1)
    first = job.step(**ASYNC_STEP)
    job.request_step(**ASYNC_STEP)
    assert job.steps.running == (first,)
    job.end_step(first)
    assert [(step.id, step.ports) for step in job.steps.running] == [(1, (100, 101))]


def test_asynchronous_step_with_too_many_ports_is_rejected():
    assert rejection_code(RunningJob().request_step(**ASYNC_STEP, port_count=3)) is Refusal.PORTS_INVALID


@pytest.mark.parametrize("ending", ["step", "job"])
def test_queued_step_starts_when_another_job_releases_its_ports(ending):
    world = World(nodes=1, cpus=2)
    holder, waiter = world.start(), world.start()
    for job in (holder, waiter):
        world.do(c.CreateStep(now_s=world.now_s, user_id=ALICE, job_id=job, spec=StepSpec(**ASYNC_STEP)))
    assert WakeMoreSruns(waiter) in outstanding_effects(world.cluster)
    if ending == "step":
        world.do(c.StepEnded(holder, 0, 0, 0, now_s=world.now_s))
    else:
        world.kill(holder)
    assert WakeMoreSruns(waiter) in world.effects
    world.do(c.WakeWaitingSteps(waiter, now_s=world.now_s))
    assert [step.ports for step in world.cluster.steps[waiter].running] == [(100, 101)]
