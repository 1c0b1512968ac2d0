"""A job without a time limit gets the longest that its limits allow, as observed in Slurm 26.05."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.policy.effective_limits import DENY_LIMIT
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Association
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite, reconfigure

ENFORCE_LIMITS = "AccountingStorageEnforce=limits"
PARTITION = "PartitionName=p Nodes=ALL"


def pending_job_without_limit(max_wall, **options):
    """Return (site, ID of a job without a time limit), where another job fills the cluster for a minute."""
    site = SchedulingSite(ENFORCE_LIMITS, PARTITION)
    site.add_qos("short", max_wall_pj=5)
    site.add_qos("long", max_wall_pj=90)
    site.set_limits("physics", **{"max_wall_pj": max_wall} if max_wall else {})
    site.run(4, 1)
    return site, site.run(1, None, partition="p", **options)


def update(site, job, **changes):
    site.execute(c.UpdateJob(ALICE, Target(job), changes, now_s=site.now_s))


def time_limit_after_start(site, job):
    site.wait(70)
    return site.job(job).time_limit_min


@pytest.mark.parametrize(("before", "after"), [(20, 10), (20, 40), (None, 10), (20, None)])
def test_implicit_limit_follows_max_wall_change(before, after):
    site, job = pending_job_without_limit(before)
    site.set_limits("physics", **{"max_wall_pj": after} if after else {})
    assert time_limit_after_start(site, job) == (after or UNLIMITED)


@pytest.mark.parametrize(("before", "after", "minutes"), [("short", "long", 90), ("long", "short", 5)])
def test_implicit_limit_follows_qos_change(before, after, minutes):
    site, job = pending_job_without_limit(None, qos=before)
    update(site, job, qos=after)
    assert time_limit_after_start(site, job) == minutes


@pytest.mark.parametrize(
    "change",
    [
        lambda site: site.execute(c.UpdatePartition(0, "p", changes={"qos": "short"}, now_s=site.now_s)),
        lambda site: reconfigure(site, ENFORCE_LIMITS, f"{PARTITION} QOS=short"),
        lambda site: site.put_rows(Association("here", "physics", "alice", "p", id=9, limits={"max_wall_pj": 5})),
    ],
    ids=["scontrol", "file", "association"],
)
def test_implicit_limit_follows_new_partition_limits(change):
    site, job = pending_job_without_limit(20)
    change(site)
    assert time_limit_after_start(site, job) == 5


def test_running_job_keeps_limit_until_requeued():
    site, job = pending_job_without_limit(20)
    assert time_limit_after_start(site, job) == 20
    site.set_limits("physics", max_wall_pj=10)
    assert time_limit_after_start(site, job) == 20
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(120)
    assert time_limit_after_start(site, job) == 10


def test_limit_set_while_pending_is_preserved():
    site, job = pending_job_without_limit(20)
    update(site, job, time_limit_min=15)
    site.set_limits("physics", max_wall_pj=40)
    assert time_limit_after_start(site, job) == 15


def test_limit_set_while_running_survives_requeue():
    site, job = pending_job_without_limit(20)
    site.wait(70)
    update(site, job, time_limit_min=15)
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.set_limits("physics", max_wall_pj=40)
    site.wait(120)
    assert time_limit_after_start(site, job) == 15


def test_job_pends_if_max_wall_is_below_time_min():
    site, job = pending_job_without_limit(20, time_min_min=15)
    site.set_limits("physics", max_wall_pj=10)
    site.wait(70)
    assert site.reason(job) == "AssocMaxWallDurationPerJobLimit"


@pytest.mark.parametrize("qos_flags", [0, DENY_LIMIT])
@pytest.mark.parametrize(
    ("requested", "node", "runs_in", "minutes"),
    [
        ("free brief", "n2", "brief", 5),
        ("free brief", "n1", "free", 5),
        ("ten brief", "n2", "brief", 5),
        ("ten wide", "n2", "wide", 90),
        ("wide1 brief", "n2", "brief", 5),
    ],
)
def test_multi_partition_job_gets_smallest_max_wall(requested, node, runs_in, minutes, qos_flags):
    first = "free Nodes=n1", "ten Nodes=n1 MaxTime=10", "wide1 Nodes=n1 QOS=long"
    second = "brief Nodes=n2 QOS=short", "wide Nodes=n2 QOS=long"
    site = SchedulingSite(ENFORCE_LIMITS, *(f"PartitionName={definition}" for definition in (*first, *second)))
    site.add_qos("short", qos_flags, max_wall_pj=5)
    site.add_qos("long", qos_flags, max_wall_pj=90)
    job = site.job(site.run(1, None, partitions=tuple(requested.split()), required_nodes=node))
    assert (job.partition, job.time_limit_min) == (runs_in, minutes)
