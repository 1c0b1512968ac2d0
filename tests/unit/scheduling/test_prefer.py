"""Tests for `--prefer`, which replaces a job's `--constraint` when the preferred nodes are free."""

import pytest

from flurm.bridge.info.jobs import job_info
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from protocol.versions import NEWEST
from tests.support.core.world import BOB
from tests.support.scheduling.site import SchedulingSite


def old_and_new_site(old="", new="", *lines):
    """Build a cluster with a slow node `old` and a fast node `new`, each in its own partition."""
    return SchedulingSite(
        "NodeName=old CPUs=2 RealMemory=1000 Features=slow",
        "NodeName=new CPUs=2 RealMemory=1000 Features=fast",
        f"PartitionName=old Nodes=old {old}",
        f"PartitionName=new Nodes=new {new}",
        *lines,
    )


def displayed_features(site, job_id):
    """Return a job's (nodes, features, prefer) fields as clients see them."""
    info = job_info(site.cluster, site.job(job_id), NEWEST, 0, str)
    return info.nodes, info.features, info.prefer


def test_job_info_shows_features_used_for_selection():
    site = old_and_new_site()
    jobs = [site.run(2, features="slow", prefer="fast") for _ in range(3)]
    assert [displayed_features(site, job_id) for job_id in jobs] == [
        ("new", "fast", None),
        ("old", "slow", None),
        (None, "slow", "fast"),
    ]


def test_requeue_restores_preference_after_cleanup():
    site = old_and_new_site()
    job = site.run(2, features="slow", prefer="fast")
    completing = apply(site.cluster, c.RequeueJob(0, Target(job), now_s=site.now_s)).cluster.jobs[job]
    assert completing.features == "fast"
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.run(2, features="fast")
    assert displayed_features(site, job) == (None, "slow", "fast")
    site.wait(200)
    assert displayed_features(site, job) == ("old", "slow", None)


@pytest.mark.parametrize("features", [None, "slow"])
def test_preference_is_tried_in_all_partitions_before_fallback(features):
    site = old_and_new_site()
    jobs = [site.run(2, partitions=("old", "new"), prefer="fast", features=features) for _ in range(2)]
    assert [displayed_features(site, job_id) for job_id in jobs] == [("new", "fast", None), ("old", features, None)]


def test_priority_tier_takes_precedence_over_preference():
    site = old_and_new_site(old="PriorityTier=2")
    assert site.job(site.run(partitions=("new", "old"), prefer="fast")).node_names == ("old",)


def test_preference_does_not_preempt():
    site = old_and_new_site(
        "PriorityTier=2", "PriorityTier=2", "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL"
    )
    other = site.run(2, features="fast")
    assert site.job(site.run(partitions=("old", "new"), prefer="fast")).node_names == ("old",)
    assert site.states(other) == "RUNNING"


def test_shortened_time_min_job_gets_preferred_nodes():
    site = old_and_new_site()
    site.reserve(in_s=1200, nodes="ALL")
    job = site.job(site.run(minutes=50, time_min_min=5, prefer="fast", user=BOB))
    assert (job.node_names, job.time_limit_min, job.features) == (("new",), 20, "fast")


def test_preference_does_not_override_batch_constraint():
    site = old_and_new_site()
    assert site.submit(features="slow", batch_features="slow", prefer="fast") is Refusal.BATCH_CONSTRAINT
    job = site.submit(features="slow", batch_features="slow")
    site.execute(c.UpdateJob(0, Target(job), spec_changes={"prefer": "fast"}, now_s=site.now_s))
    site.wait()
    assert site.job(job).node_names == ("old",)


@pytest.mark.parametrize("param", ["bf_max_job_user=1", "bf_max_job_part=2", "bf_max_job_test=2"])
def test_preference_attempt_does_not_count_towards_backfill_limits(param):
    site = old_and_new_site("", "", "PartitionName=both Nodes=old,new", f"SchedulerParameters={param}")
    site.run(2, 60, BOB, partitions=("new",))
    site.run(1, 60, BOB, partitions=("old",))
    site.run(2, 60, BOB, partitions=("both",))
    assert site.job(site.run(1, 5, partitions=("both", "new"), prefer="fast")).node_names == ("old",)
