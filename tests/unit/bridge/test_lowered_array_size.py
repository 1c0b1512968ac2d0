"""MaxArraySize limits only new arrays; tasks of an existing array stay addressable if it is lowered."""

import pytest

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Done
from flurm.core.jobs.arrays import format_job_id
from flurm.core.jobs.targets import parse_target
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context
from tests.support.core.world import ALICE, World


@pytest.fixture(params=[0, 10])
def cluster(request):
    world = World(nodes=1)
    world.submit(array="50-59")
    world.schedule()
    return world.cluster.with_(settings=world.cluster.settings.with_(max_array_size=request.param))


def test_tasks_beyond_limit_can_be_cancelled(cluster):
    kill = wire.KillStep(wire.StepId(0, NO_VAL, NO_VAL, NO_VAL), sjob_id="1_[58-59]", signal=9)
    after = apply(
        cluster, dispatch_request(MessageType.REQUEST_KILL_JOB, kill, make_step_context(cluster)).command
    ).cluster
    assert "-57" in format_job_id(after.jobs[1])


def test_task_beyond_limit_can_be_requeued(cluster):
    requeue = c.RequeueJob(now_s=make_step_context(cluster).now_s, user_id=ALICE, target=parse_target("1_50"))
    assert apply(cluster, requeue).reply == Done()
