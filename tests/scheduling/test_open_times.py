"""A job that names no time has what its limits allow, as Slurm 26.05 was seen to give it."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.policy.terms import DENY_LIMIT
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Association
from tests.core.test_changed_files import reconfigure
from tests.core.world import ALICE
from tests.scheduling.site import Site

LIMITS = "AccountingStorageEnforce=limits"
OWN = "PartitionName=p Nodes=ALL"


def waiting(max_wall, **more):
    """A site, a job that fills it for a minute, and one without a time behind that."""
    site = Site(LIMITS, OWN)
    site.qos("short", max_wall_pj=5)
    site.qos("long", max_wall_pj=90)
    site.limit("physics", **{"max_wall_pj": max_wall} if max_wall else {})
    site.run(4, 1)
    return site, site.run(1, None, partition="p", **more)


def update(site, job, **changes):
    site.do(c.UpdateJob(ALICE, Target(job), changes, now_s=site.now_s))


def given(site, job):
    site.wait(70)
    return site.job(job).time_limit_min


@pytest.mark.parametrize(("before", "after"), [(20, 10), (20, 40), (None, 10), (20, None)])
def test_it_follows_a_max_wall_that_is_changed_while_it_waits(before, after):
    site, job = waiting(before)
    site.limit("physics", **{"max_wall_pj": after} if after else {})
    assert given(site, job) == (after or UNLIMITED)


@pytest.mark.parametrize(("before", "after", "minutes"), [("short", "long", 90), ("long", "short", 5)])
def test_it_follows_its_qos(before, after, minutes):
    site, job = waiting(None, qos=before)
    update(site, job, qos=after)
    assert given(site, job) == minutes


@pytest.mark.parametrize(
    "change",
    [
        lambda site: site.do(c.UpdatePartition(0, "p", changes={"qos": "short"}, now_s=site.now_s)),
        lambda site: reconfigure(site, LIMITS, f"{OWN} QOS=short"),
        lambda site: site.rows(Association("here", "physics", "alice", "p", id=9, limits={"max_wall_pj": 5})),
    ],
    ids=["scontrol", "file", "association"],
)
def test_it_follows_the_limits_that_its_partition_gets(change):
    site, job = waiting(20)
    change(site)
    assert given(site, job) == 5


def test_one_that_runs_keeps_its_time_until_it_is_requeued():
    site, job = waiting(20)
    assert given(site, job) == 20
    site.limit("physics", max_wall_pj=10)
    assert given(site, job) == 20
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(120)
    assert given(site, job) == 10


def test_a_time_that_its_user_has_set_since_stays():
    site, job = waiting(20)
    update(site, job, time_limit_min=15)
    site.limit("physics", max_wall_pj=40)
    assert given(site, job) == 15


def test_so_does_one_that_was_set_while_it_ran():
    site, job = waiting(20)
    site.wait(70)
    update(site, job, time_limit_min=15)
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.limit("physics", max_wall_pj=40)
    site.wait(120)
    assert given(site, job) == 15


def test_it_waits_rather_than_get_less_than_its_least_time():
    site, job = waiting(20, time_min_min=15)
    site.limit("physics", max_wall_pj=10)
    site.wait(70)
    assert site.reason(job) == "AssocMaxWallDurationPerJobLimit"


@pytest.mark.parametrize("denies", [0, DENY_LIMIT])
@pytest.mark.parametrize(
    ("named", "node", "runs", "minutes"),
    [
        ("free brief", "n2", "brief", 5),
        ("free brief", "n1", "free", 5),
        ("ten brief", "n2", "brief", 5),
        ("ten wide", "n2", "wide", 90),
        ("wide1 brief", "n2", "brief", 5),
    ],
)
def test_in_several_partitions_it_has_the_least_max_wall_of_them(named, node, runs, minutes, denies):
    first = "free Nodes=n1", "ten Nodes=n1 MaxTime=10", "wide1 Nodes=n1 QOS=long"
    second = "brief Nodes=n2 QOS=short", "wide Nodes=n2 QOS=long"
    site = Site(LIMITS, *(f"PartitionName={each}" for each in (*first, *second)))
    site.qos("short", denies, max_wall_pj=5)
    site.qos("long", denies, max_wall_pj=90)
    job = site.job(site.run(1, None, partitions=tuple(named.split()), required_nodes=node))
    assert (job.partition, job.time_limit_min) == (runs, minutes)
