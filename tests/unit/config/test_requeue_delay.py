"""Tests of how long a requeued job waits before it becomes eligible."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.keys("SchedulerParameters.requeue_delay")
@pytest.mark.parametrize(
    ("lines", "wait_s"),
    [
        ((), 121),
        (("AuthInfo=cred_expire=5",), 6),
        (("AuthInfo=cred_expire=5", "SchedulerParameters=requeue_delay=0"), 1),
    ],
)
def test_requeue_delay_follows_configuration(lines, wait_s):
    site = SchedulingSite(*lines)
    job = site.run()
    site.execute(c.RequeueJob(now_s=site.now_s, user_id=0, target=Target(job)))
    assert site.job(job).spec.begin_s == site.now_s + wait_s
