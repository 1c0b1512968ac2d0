"""Clients and nodes sometimes send an error number in place of a wait status."""

import pytest

from flurm.bridge.context import Context
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.records.enums import JobState
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.versions import Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.core.world import ROOT, World


@pytest.mark.parametrize("status", [32, 65, 126, 127, 1012, 0xFFFF, 0xFFFFFFFF])
def test_job_with_invalid_wait_status_fails_and_can_be_listed(status):
    world = World()
    job_id = world.start()
    world.do(c.BatchEnded(job_id, "n1", status, now_s=world.now_s))
    assert world.state(job_id) is JobState.FAILED
    for version in Version:
        context = Context(world.cluster, version, ROOT, ROOT, world.now_s, Config())
        assert (
            dispatch_request(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(), context)[0]
            == MessageType.RESPONSE_JOB_INFO
        )
