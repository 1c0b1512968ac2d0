"""`scontrol top` reorders jobs only within one user, partition, account and QOS."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records.registry import Association
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import SchedulingSite


@pytest.fixture
def site():
    weights = "PriorityWeightQOS=1000", "PriorityWeightAssoc=1000", "PriorityWeightPartition=1000"
    site = SchedulingSite(
        "SchedulerParameters=enable_user_top", "PartitionName=fast Nodes=ALL PriorityJobFactor=2", *weights
    )
    site.add_qos("high", priority=10)
    site.put_rows(Association("here", "arts", "alice", id=7, limits={"priority": 10}))
    site.wait(600)
    return site


def top(site, *ids, user=ALICE):
    assert site.execute(c.TopJobs(now_s=site.now_s, user_id=user, targets=tuple(map(Target, ids)))) == Done()


def priorities(site, *ids):
    return [site.job(job_id).priority for job_id in ids]


@pytest.mark.parametrize("names_both", [False, True])
@pytest.mark.parametrize("better", [{"qos": "high"}, {"account": "arts"}, {"partition": "fast"}])
def test_top_takes_no_priority_from_another_qos_account_or_partition(site, better, names_both):
    high, low = site.submit(**better), site.submit()
    before = priorities(site, high, low)
    assert before[0] > before[1]
    top(site, low, *[high] * names_both)
    assert priorities(site, high, low) == before


def test_jobs_of_two_users_each_pass_their_own_users_jobs(site):
    first, second, third, fourth = (site.submit(user=user) for user in (ALICE, ALICE, BOB, BOB))
    top(site, second, fourth, user=0)
    assert site.job(second).priority > site.job(first).priority
    assert site.job(fourth).priority > site.job(third).priority


def test_a_user_cannot_copy_a_priority_that_an_operator_has_set(site):
    boosted, other = site.submit(), site.submit()
    site.execute(c.UpdateJob(now_s=site.now_s, user_id=0, target=Target(boosted), priority=99999))
    before = priorities(site, boosted, other)
    top(site, other)
    assert priorities(site, boosted, other) == before


def test_naming_all_jobs_does_not_raise_their_total_priority(site):
    high, low = site.submit(), site.submit(nice=100)
    before = priorities(site, high, low)
    top(site, low, high)
    assert site.job(low).priority > site.job(high).priority
    assert sum(priorities(site, high, low)) <= sum(before)
