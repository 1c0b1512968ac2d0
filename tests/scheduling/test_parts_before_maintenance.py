"""A heterogeneous job that would run into a reservation waits as any other does."""

import pytest

from flurm.core import commands as c
from flurm.sched.policies import Backfill, Fifo
from tests.core.world import BOB
from tests.scheduling.site import Site, spec_of


def before_maintenance(policy):
    site = Site(policies=(policy(),))
    site.reserve(in_s=1200, nodes="ALL", flags="MAINT")
    short, long = (c.SubmitJob(spec_of(minutes=minutes, user=BOB), now_s=site.now_s) for minutes in (10, 50))
    job = site.do(short.with_(followers=(long,))).job_id
    site.wait()
    return site, job


def test_it_is_told_of_the_reservation_and_starts_at_its_end():
    site, job = before_maintenance(Backfill)
    assert site.reason(job) == "ReqNodeNotAvail, Reserved for maintenance"
    assert f"starts with {job}+1, which would run into reservation r" in site.why(job)
    assert site.plan.verdicts[job].start_s == site.now_s + 4800
    site.wait(4801)
    assert site.states(job, job + 1) == "RUNNING RUNNING"


@pytest.mark.parametrize("policy", [Fifo, Backfill])
def test_it_keeps_nobody_from_the_time_until_then(policy):
    site, _ = before_maintenance(policy)
    assert site.states(site.run(minutes=5, user=BOB)) == "RUNNING"
