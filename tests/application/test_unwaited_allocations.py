"""Allocations that nobody waits for at a port: Slurm's `salloc -I` and `srun -I` open none, nor does a REST client."""

import pytest

from actors.net import agent
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import CallSruns
from flurm.core.records.enums import JobState
from protocol.constants import MessageType
from tests.bridge.sent import ask, context, description
from tests.core.world import World
from tests.surroundings import surroundings


def allocated(world, waited_s=0, **fields):
    record = description(script=None, environment=[], alloc_resp_port=0, **fields)
    job = world.do(ask(MessageType.REQUEST_RESOURCE_ALLOCATION, record, context()).command).job_id
    world.now_s = world.job(job).submit_s + waited_s
    assert world.schedule() == [job]
    return job


@pytest.mark.parametrize(("fields", "waited_s"), [({"immediate": 1, "other_port": 4002}, 0), ({}, 60)])
def test_nothing_is_launched_and_nobody_is_called_and_the_job_stays(fields, waited_s):
    world, sent = World(), []
    job = allocated(world, waited_s, **fields)
    env = surroundings(config=Config(), call_node=pytest.fail)
    agent.carry_out(agent.Task(agent.Kind.LAUNCH, "n1", job), 0, world.cluster, env, sent.append)
    assert (sent[0].done, [type(each) for each in sent[0].commands]) == (True, [c.LaunchDone])


def test_who_has_not_waited_hears_of_the_end_all_the_same():
    world = World()
    world.kill(allocated(world, immediate=1, other_port=4002))
    assert [srun.port for each in world.effects if isinstance(each, CallSruns) for srun, _ in each.sruns] == [4002]


def test_it_is_no_batch_job_and_never_goes_back_to_the_queue():
    world = World()
    job = world.job(allocated(world, immediate=1))
    assert (job.state, job.is_batch, job.may_begin_anew) == (JobState.RUNNING, False, False)
