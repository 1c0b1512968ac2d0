"""Step IDs restart at 0 after a requeue, so a late completion may carry the ID of a new step."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.steps import StepSpec
from flurm.node.daemon import messages as m
from flurm.node.daemon import reports
from flurm.node.step_events import MeasuredUsage, StepEnded
from flurm.slurm.launch.spec import StepKey
from protocol.codec import pack, unpack
from protocol.constants import MessageType
from protocol.messages import StepComplete
from protocol.versions import Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context
from tests.support.core.world import ALICE, ROOT, World


def create_step(world, job):
    world.do(c.CreateStep(now_s=world.now_s, user_id=ALICE, job_id=job, spec=StepSpec()))


def send_step_complete(world, job, run, version=Version.V24_11):
    """Dispatch the completion of step 0 of the given run and return the handler's result."""
    ended = m.StepResult(StepEnded(StepKey(job, run, 0), wait_status=7 << 8, usage=MeasuredUsage(user_s=1.0)))
    record = unpack(StepComplete, pack(reports.step_complete(ended, 0).record, version), version)
    return dispatch_request(
        MessageType.REQUEST_STEP_COMPLETE, record, make_step_context(world.cluster, version, uid=ROOT)
    )


@pytest.mark.parametrize("version", [Version.V22_05, Version.V26_05])
def test_step_completion_of_previous_run_does_not_affect_next_run(version):
    world = World(nodes=1)
    job = world.start()
    create_step(world, job)
    world.requeue(job)
    assert send_step_complete(world, job, 0, version) != Done()

    world.finish_epilogs(job)
    world.now_s += 200
    assert world.schedule() == [job]
    create_step(world, job)
    assert send_step_complete(world, job, 0, version) == Done()
    assert send_step_complete(world, job, 1, version).command.exit_status == 7 << 8
