"""Tests of SchedulerParameters that limit the size of a submission."""

import pytest

from flurm.core.effects import Submitted
from flurm.core.records.enums import Refusal
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import ALICE, SchedulingSite


@pytest.mark.keys("SchedulerParameters.max_array_tasks", "SchedulerParameters.max_script_size")
@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"array_inx": "7,500,1000"}, None),
        ({"array_inx": "1-4"}, Refusal.INVALID_ARRAY),
        ({"script": "#!/bin/sh\n".ljust(100, "#")}, None),
        ({"script": "#!/bin/sh\n".ljust(101, "#")}, Refusal.PATHNAME_TOO_LONG),
    ],
)
def test_max_array_tasks_and_max_script_size_are_enforced(fields, refusal):
    site = SchedulingSite("SchedulerParameters=max_array_tasks=3,max_script_size=100")
    reply = site.send_rpc(
        MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(user_id=ALICE, group_id=ALICE, **fields)
    )
    assert (None if isinstance(reply, Submitted) else reply.code) is refusal
