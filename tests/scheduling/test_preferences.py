"""--prefer: nodes that a job has where they are free, in the place of those of its --constraint."""

import pytest

from flurm.bridge.shown.jobs import job_info
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from protocol.versions import NEWEST
from tests.core.world import BOB
from tests.scheduling.site import Site


def site_of(old="", new="", *lines):
    return Site(
        "NodeName=old CPUs=2 RealMemory=1000 Features=slow",
        "NodeName=new CPUs=2 RealMemory=1000 Features=fast",
        f"PartitionName=old Nodes=old {old}",
        f"PartitionName=new Nodes=new {new}",
        *lines,
    )


def shown(site, job_id):
    info = job_info(site.cluster, site.job(job_id), NEWEST, 0, str)
    return info.nodes, info.features, info.prefer


def test_a_job_shows_the_features_that_its_nodes_were_chosen_by():
    site = site_of()
    jobs = [site.run(2, features="slow", prefer="fast") for _ in range(3)]
    assert [shown(site, each) for each in jobs] == [
        ("new", "fast", None),
        ("old", "slow", None),
        (None, "slow", "fast"),
    ]


def test_a_requeued_job_is_cleared_away_as_it_ran_and_then_has_the_choice_again():
    site = site_of()
    job = site.run(2, features="slow", prefer="fast")
    leaving = apply(site.cluster, c.RequeueJob(0, Target(job), now_s=site.now_s)).cluster.jobs[job]
    assert leaving.features == "fast"
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.run(2, features="fast")
    assert shown(site, job) == (None, "slow", "fast")
    site.wait(200)
    assert shown(site, job) == ("old", "slow", None)


@pytest.mark.parametrize("features", [None, "slow"])
def test_preferred_nodes_are_looked_for_in_all_partitions_before_others_will_do(features):
    site = site_of()
    jobs = [site.run(2, partitions=("old", "new"), prefer="fast", features=features) for _ in range(2)]
    assert [shown(site, each) for each in jobs] == [("new", "fast", None), ("old", features, None)]


def test_a_higher_tier_counts_for_more_than_a_preference():
    site = site_of(old="PriorityTier=2")
    assert site.job(site.run(partitions=("new", "old"), prefer="fast")).node_names == ("old",)


def test_nobody_is_preempted_for_a_preference():
    site = site_of("PriorityTier=2", "PriorityTier=2", "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL")
    other = site.run(2, features="fast")
    assert site.job(site.run(partitions=("old", "new"), prefer="fast")).node_names == ("old",)
    assert site.states(other) == "RUNNING"


def test_a_job_that_makes_do_with_less_time_still_has_the_nodes_it_prefers():
    site = site_of()
    site.reserve(in_s=1200, nodes="ALL")
    job = site.job(site.run(minutes=50, time_min_min=5, prefer="fast", user=BOB))
    assert (job.node_names, job.time_limit_min, job.features) == (("new",), 20, "fast")


def test_a_preference_does_not_take_a_script_from_the_node_that_it_needs():
    site = site_of()
    assert site.submit(features="slow", batch_features="slow", prefer="fast") is Refusal.BATCH_CONSTRAINT
    job = site.submit(features="slow", batch_features="slow")
    site.do(c.UpdateJob(0, Target(job), spec_changes={"prefer": "fast"}, now_s=site.now_s))
    site.wait()
    assert site.job(job).node_names == ("old",)


@pytest.mark.parametrize("word", ["bf_max_job_user=1", "bf_max_job_part=2", "bf_max_job_test=2"])
def test_looking_for_preferred_nodes_does_not_use_up_a_jobs_turn_in_backfill(word):
    site = site_of("", "", "PartitionName=both Nodes=old,new", f"SchedulerParameters={word}")
    site.run(2, 60, BOB, partitions=("new",))
    site.run(1, 60, BOB, partitions=("old",))
    site.run(2, 60, BOB, partitions=("both",))
    assert site.job(site.run(1, 5, partitions=("both", "new"), prefer="fast")).node_names == ("old",)
