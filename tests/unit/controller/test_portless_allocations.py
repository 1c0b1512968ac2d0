"""Allocations without a response port, as requested by Slurm's `salloc -I`, `srun -I` and REST clients."""

import pytest

from flurm.config.records import Config
from flurm.controller.agent import node_rpcs
from flurm.core import commands as c
from flurm.core.effects import NotifySruns
from flurm.core.records.enums import JobState
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import dispatch_request, make_job_description, make_request_context
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World


def allocate(world, waited_s=0, **fields):
    record = make_job_description(script=None, environment=[], alloc_resp_port=0, **fields)
    job = world.do(
        dispatch_request(MessageType.REQUEST_RESOURCE_ALLOCATION, record, make_request_context()).command
    ).job_id
    world.now_s = world.job(job).submit_s + waited_s
    assert world.schedule() == [job]
    return job


@pytest.mark.parametrize(("fields", "waited_s"), [({"immediate": 1, "other_port": 4002}, 0), ({}, 60)])
def test_allocation_is_kept_without_launch_or_callback(fields, waited_s):
    world, sent = World(), []
    job = allocate(world, waited_s, **fields)
    env = make_controller_env(config=Config(), call_node=pytest.fail)
    node_rpcs.run_task(node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, "n1", job), 0, world.cluster, env, sent.append)
    assert (sent[0].done, [type(command) for command in sent[0].commands]) == (True, [c.LaunchDone])


def test_immediate_client_is_still_notified_of_job_end():
    world = World()
    world.kill(allocate(world, immediate=1, other_port=4002))
    assert [srun.port for effect in world.effects if isinstance(effect, NotifySruns) for srun, _ in effect.sruns] == [
        4002
    ]


def test_allocation_is_not_batch_and_cannot_be_requeued():
    world = World()
    job = world.job(allocate(world, immediate=1))
    assert (job.state, job.is_batch, job.can_requeue) == (JobState.RUNNING, False, False)
