"""Each run of a job numbers its steps from 0, so the late end of an old step has the name of a new one."""

import pytest

from actors.node_daemon import messages as m
from actors.node_daemon import reports
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.steps import StepSpec
from flurm.node.spec import StepEnded, StepKey, Usage
from protocol.codec import pack, unpack
from protocol.constants import MessageType
from protocol.messages import StepComplete
from protocol.versions import Version
from tests.bridge.sent import ask
from tests.bridge.test_steps import context
from tests.core.world import ALICE, ROOT, World


def begin_a_step(world, job):
    world.do(c.CreateStep(now_s=world.now_s, user_id=ALICE, job_id=job, spec=StepSpec()))


def heard(world, job, run, version=Version.V24_11):
    ended = m.Ended(StepEnded(StepKey(job, run, 0), wait_status=7 << 8, usage=Usage(user_s=1.0)))
    record = unpack(StepComplete, pack(reports.step_complete(ended, 0).record, version), version)
    return ask(MessageType.REQUEST_STEP_COMPLETE, record, context(world.cluster, version, uid=ROOT))


@pytest.mark.parametrize("version", [Version.V22_05, Version.V26_05])
def test_the_end_of_an_old_step_counts_while_its_run_ends_and_not_for_the_next(version):
    world = World(nodes=1)
    job = world.start()
    begin_a_step(world, job)
    world.requeue(job)
    assert heard(world, job, 0, version) != Done()

    world.clean(job)
    world.now_s += 200
    assert world.schedule() == [job]
    begin_a_step(world, job)
    assert heard(world, job, 0, version) == Done()
    assert heard(world, job, 1, version).command.exit_status == 7 << 8
