"""SchedulerParameters that bound what one submission may be."""

import pytest

from flurm.core.effects import Submitted
from flurm.core.records.enums import Refusal
from protocol.constants import MessageType
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, Site


@pytest.mark.keys("SchedulerParameters.max_array_tasks", "SchedulerParameters.max_script_size")
@pytest.mark.parametrize(
    ("asked", "refusal"),
    [
        ({"array_inx": "7,500,1000"}, None),
        ({"array_inx": "1-4"}, Refusal.INVALID_ARRAY),
        ({"script": "#!/bin/sh\n".ljust(100, "#")}, None),
        ({"script": "#!/bin/sh\n".ljust(101, "#")}, Refusal.PATHNAME_TOO_LONG),
    ],
)
def test_an_array_has_so_many_tasks_and_a_script_so_many_bytes(asked, refusal):
    site = Site("SchedulerParameters=max_array_tasks=3,max_script_size=100")
    found = site.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, description(user_id=ALICE, group_id=ALICE, **asked))
    assert (None if isinstance(found, Submitted) else found.code) is refusal
