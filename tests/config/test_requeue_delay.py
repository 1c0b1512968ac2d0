"""How long a job that is put back in the queue waits."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from tests.scheduling.site import Site


@pytest.mark.keys("SchedulerParameters.requeue_delay")
@pytest.mark.parametrize(
    ("lines", "wait_s"),
    [
        ((), 121),
        (("AuthInfo=cred_expire=5",), 6),
        (("AuthInfo=cred_expire=5", "SchedulerParameters=requeue_delay=0"), 1),
    ],
)
def test_it_waits_as_long_as_the_site_says(lines, wait_s):
    site = Site(*lines)
    job = site.run()
    site.do(c.RequeueJob(now_s=site.now_s, user_id=0, target=Target(job)))
    assert site.job(job).spec.begin_s == site.now_s + wait_s
