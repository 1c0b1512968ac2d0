"""Priorities over time, and usage that fades."""

import pytest

from flurm.bridge import configure
from flurm.bridge.jobs.hooked import to_look_at
from flurm.bridge.shares import assoc_mgr_info
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.policy import usage
from flurm.core.records.registry import BILLING, Association, Tres
from flurm.sched import reckoning
from flurm.sched.policies import Backfill
from flurm.sched.queue import queue_order
from flurm.sched.shares import ShareTree
from protocol import messages as wire
from protocol.constants import NICE_OFFSET, MessageType
from protocol.dbd_constants import QosFlag
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, BOB, Site, config_of

AGEING = "PriorityWeightAge=1000", "PriorityMaxAge=100", "PriorityCalcPeriod=1"


def full(*lines, **how):
    site = Site(*lines, **how)
    site.run(4, 10_000)
    return site


@pytest.mark.keys("PriorityWeightAge", "PriorityMaxAge", "PriorityCalcPeriod")
def test_age_grows_with_every_period_up_to_its_most():
    site = full(*AGEING)
    job, seen = site.run(), []
    for seconds in (59, 1, 540, 9000):
        site.wait(seconds)
        seen.append(site.job(job).priority)
    assert seen == [1, 10, 100, 1000]


@pytest.mark.keys("PriorityFlags")
@pytest.mark.parametrize(
    ("flags", "expected"), [("FAIR_TREE", [1, 1]), ("ACCRUE_ALWAYS", [1, 100]), ("CALCULATE_RUNNING", [100, 1])]
)
def test_who_runs_or_may_not_begin_yet_ages_only_where_a_flag_says_so(flags, expected):
    site = full(*AGEING, f"PriorityFlags={flags}")
    site.run(begin_s=site.now_s + 9999)
    site.wait(600)
    assert [site.job(each).priority for each in (1, 2)] == expected


def test_a_job_that_always_ages_begins_anew_when_it_is_requeued():
    site = Site(*AGEING, "PriorityFlags=ACCRUE_ALWAYS")
    job = site.run(4, 10_000)
    site.wait(3000)
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(60)
    assert site.job(job).priority == 10


def test_only_so_many_jobs_of_a_user_age():
    site = full(*AGEING, "AccountingStorageEnforce=limits")
    site.limit("physics", max_jobs_accrue=1)
    first, second = site.run(), site.run()
    site.wait(600)
    assert [site.job(each).priority for each in (first, second)] == [100, 1]
    site.cancel(first)
    site.wait(120)
    assert site.job(second).priority == 20


@pytest.mark.keys("PriorityFavorSmall", "PriorityType")
@pytest.mark.parametrize(
    ("line", "is_first"), [("", True), ("PriorityFavorSmall=YES", False), ("PriorityType=priority/basic", False)]
)
def test_whether_the_larger_job_comes_first(line, is_first):
    site = full("PriorityWeightJobSize=100", line)
    small, large = site.run(1), site.run(4)
    assert (site.job(large).priority > site.job(small).priority) is is_first


@pytest.mark.keys("PriorityWeightFairShare")
@pytest.mark.parametrize(("flags", "expected"), [("FAIR_TREE", 100), ("INCR_ONLY", 300)])
def test_who_uses_the_cluster_falls_behind(flags, expected):
    site = full("PriorityWeightFairShare=300", f"PriorityFlags={flags}")
    hers, his = site.run(), site.run(user=BOB)
    site.wait(300)
    assert (site.job(hers).priority, site.job(his).priority) == (expected, 300)


@pytest.mark.keys("FairShareDampeningFactor")
def test_dampening_softens_the_classic_formula():
    site = full("PriorityFlags=NO_FAIR_TREE", "FairShareDampeningFactor=3")
    site.wait(300)
    factors = [ShareTree(site.cluster, each).factors()[5] for each in (1, site.config.fair_share_dampening_factor)]
    assert factors == pytest.approx([0.125, 0.5])


def test_depth_oblivious_spares_who_has_used_nothing_in_a_busy_account():
    found = []
    for flags in ("NO_FAIR_TREE", "DEPTH_OBLIVIOUS"):
        site = full(f"PriorityFlags={flags}")
        site.rows(Association("here", "physics", "bob", id=7))
        site.wait(300)
        found.append(ShareTree(site.cluster).factors()[7])
    assert found == pytest.approx([0.125, 1])


@pytest.mark.keys("PriorityDecayHalfLife", "PriorityUsageResetPeriod")
@pytest.mark.parametrize(
    ("lines", "left"),
    [(["PriorityDecayHalfLife=1-0"], 0.5), (["PriorityDecayHalfLife=0"], 1), (["PriorityUsageResetPeriod=DAILY"], 0)],
)
def test_what_is_left_of_usage_after_a_day(lines, left):
    site = Site(*lines)
    lasting = site.qos("bank", QosFlag.NO_DECAY.value, usage_factor=2.0)
    site.run(4, 5, qos="bank")
    site.wait(300)
    site.wait(24 * 3600)
    assert site.cluster.usage[5][BILLING] == pytest.approx(2400 * left)
    assert site.cluster.qos_usage[lasting][BILLING] == 2400


@pytest.mark.parametrize("after_s", [0, 1])
def test_usage_is_reset_once_however_soon_after_a_reckoning_that_is_asked_for(after_s):
    lines = *AGEING, "PriorityDecayHalfLife=0"
    site = full(*lines)
    site.wait(120)
    assert site.cluster.ranking.reckoned_s == site.now_s and site.cluster.usage[5][BILLING] == 480
    site.wait(after_s)
    site.do(configure.command(config_of(*lines, "PriorityUsageResetPeriod=NOW"), now_s=site.now_s, keep_changes=False))
    site.wait(0)
    site.wait(120)
    assert site.cluster.usage[5][BILLING] == pytest.approx(480, abs=4)


@pytest.mark.parametrize("priorities", [AGEING, ("PriorityType=priority/multifactor",)])
@pytest.mark.parametrize("after_s", [10, 130])
def test_usage_is_reset_now_though_the_line_is_taken_out_again_at_once(priorities, after_s):
    lines = *priorities, "PriorityDecayHalfLife=0"
    site = full(*lines)
    site.wait(after_s)
    for reset in ("NOW", "NONE"):
        config = config_of(*lines, f"PriorityUsageResetPeriod={reset}")
        site.do(configure.command(config, now_s=site.now_s, keep_changes=False))
        site.wait(1)
    assert usage.up_to_date(site.cluster, site.now_s).usage[5][BILLING] <= 8


def test_a_new_leader_goes_on_in_the_middle_of_a_reckoning(monkeypatch):
    monkeypatch.setattr(reckoning, "AT_A_TIME", 2)
    site = full(*AGEING)
    jobs = [site.run() for _ in range(5)]
    site.now_s += 60
    (reckon,) = reckoning.due(site.cluster, site.now_s)
    site.do(reckon)
    site.do(*reckoning.due(site.cluster, site.now_s))
    assert [site.job(each).priority for each in jobs] == [10, 10, 1, 1, 1]
    usage, site.cluster = site.cluster.usage, snapshot.load(snapshot.dump(site.cluster))
    site.do(reckon)
    site.wait()
    assert {site.job(each).priority for each in jobs} == {10} and site.cluster.usage == usage


def test_a_clock_that_was_far_ahead_does_not_stop_the_reckoning():
    site = Site(*AGEING)
    site.wait(10**8)
    site.now_s -= 10**8
    site.run(4, 100)
    job = site.run()
    site.wait(600)
    assert site.job(job).priority == 100 and site.cluster.usage[5][BILLING] == pytest.approx(2400, rel=0.01)


def test_jobs_keep_their_places_when_the_weights_are_given_up():
    site = full("PriorityWeightJobSize=100")
    small, large = site.run(1), site.run(4)
    site.do(configure.command(config_of(), now_s=site.now_s, keep_changes=True))
    new = site.run()
    assert list(site.plan.verdicts) == [large, small, new]


def test_a_job_that_comes_before_the_first_reckoning_is_weighed_as_later_ones_are():
    site = full()
    weights = "PriorityWeightJobSize=800", "PriorityWeightPartition=2000", "PriorityWeightTRES=cpu=80"
    config = config_of(*weights, "PartitionName=best Nodes=n1 PriorityJobFactor=4")
    site.do(configure.command(config, now_s=site.now_s, keep_changes=True))
    assert site.job(site.submit(2)).priority == 400 + 500 + 40
    assert site.job(site.run(2)).priority == 400 + 500 + 40


def test_a_user_can_neither_bring_a_factor_nor_fix_his_priority():
    site = full("PriorityWeightFairShare=300")
    record = description(site_factor=NICE_OFFSET + 999, priority=9999)
    to_look_at(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, site.context(ALICE))
    job = site.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record).job_id
    site.do(c.UpdateJob(ALICE, Target(job), priority=299, now_s=site.now_s))
    assert site.job(job).priority == 299
    site.wait(300)
    assert site.job(job).priority == 99


def test_a_sites_policy_adds_its_factor():
    class Favouring(Backfill):
        def site_factor(self, cluster, job):
            return 500 * (job.spec.user_name == "bob")

    site = full(*AGEING, policies=[Favouring()])
    hers, his = site.run(), site.run(user=BOB)
    assert list(site.plan.verdicts) == [his, hers] and site.job(his).priority == 500


def test_sprio_keeps_private_jobs_private():
    site = full(*AGEING, "PrivateData=jobs")
    hers, _ = site.run(), site.run(user=BOB)
    _, answer = site.ask(MessageType.REQUEST_PRIORITY_FACTORS, wire.PriorityFactorsRequest())
    assert [each.job_id for each in answer.priority_factors_list] == [hers]


def test_naming_a_better_partition_too_gives_no_priority_in_the_other():
    site = full("PriorityWeightPartition=100", "PartitionName=best Nodes=n1 PriorityJobFactor=10 State=DOWN")
    assert site.job(site.run(partitions=("best", "debug"))).priority == site.job(site.run()).priority


@pytest.mark.parametrize("changed", [2, 3])
def test_a_task_that_is_changed_keeps_its_turn(changed):
    site = Site(nodes=1, cpus=1)
    array = site.run(array=ArrayRequest(0b111110))
    site.do(c.UpdateJob(0, Target(array, 1 << changed), {"time_limit_min": 9}, now_s=site.now_s))
    turns = []
    for _ in range(5):
        (task,) = map(site.job, site.cluster.active)
        turns.append(task.array.task_id)
        site.do(c.KillJob(0, Target(array, 1 << turns[-1]), now_s=site.now_s))
        site.wait()
    assert turns == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(("array", "is_first"), [(None, False), (ArrayRequest(0b1), True)])
def test_among_equals_a_requeued_job_comes_last_but_a_task_keeps_its_turn(array, is_first):
    site = Site("PriorityWeightQOS=100", nodes=1, cpus=1)
    requeued, waiting = site.run(array=array), site.run()
    site.wait(10)
    site.do(c.RequeueJob(0, Target(requeued), now_s=site.now_s))
    site.do(c.EpilogDone(requeued, "n1", now_s=site.now_s))
    assert queue_order(site.cluster, site.now_s + 999) == ((requeued, waiting) if is_first else (waiting, requeued))


@pytest.mark.parametrize(("weight", "raw", "billed"), [(0.5, 50, 0), (1.75, 175, 100)])
def test_a_fair_share_counts_the_fraction_that_billing_leaves_out(weight, raw, billed):
    site = Site(f"PartitionName=cheap Nodes=ALL TRESBillingWeights=CPU={weight}", "PriorityDecayHalfLife=0",
                "PriorityUsageResetPeriod=NONE")  # fmt: skip
    job = site.run(partition="cheap")
    site.wait(100)
    site.cancel(job)
    cluster = snapshot.load(snapshot.dump(site.cluster))
    hers = cluster.registry.association("here", "physics", "alice")
    assert (ShareTree(cluster).used(hers), cluster.usage[hers.id][BILLING]) == (raw, billed)


def test_the_association_manager_shows_usage_with_its_fraction():
    site = Site("PartitionName=cheap Nodes=ALL TRESBillingWeights=CPU=0.0625")
    site.run(partition="cheap")
    site.wait(10)
    _, answer = assoc_mgr_info(wire.AssocMgrInfoRequest(flags=1), site.context(0))
    assert max(float(each.usage.usage_raw) for each in answer.assoc_list) == 0.625


def test_licenses_weigh_by_their_part_of_all_that_there_are():
    site = full("Licenses=lic:70", "PriorityWeightTRES=license/lic=700")
    site.rows(Tres("license/lic", 1001))
    assert [site.job(site.run(licenses=f"lic:{count}")).priority for count in (35, 70)] == [350, 700]


def test_all_memory_of_a_node_weighs_as_that_of_the_smallest():
    nodes = "NodeName=small RealMemory=1000", "NodeName=large RealMemory=3000", "PartitionName=mixed Nodes=small,large"
    site = full(*nodes, "SelectTypeParameters=CR_Core_Memory", "PriorityWeightTRES=mem=400")
    jobs = [site.submit(partition="mixed", memory_per_node_mib=each) for each in (0, 1000)]
    assert [site.job(each).priority for each in jobs] == [100, 100]


@pytest.mark.parametrize(("of_partition", "of_job", "ages"), [(1, None, True), (3, 1, False), (1, 3, True)])
def test_a_partitions_qos_has_no_say_in_how_many_jobs_age(of_partition, of_job, ages):
    site = full(*AGEING, "AccountingStorageEnforce=limits", "PartitionName=a Nodes=ALL QOS=its")
    site.qos("its", max_jobs_accrue_pu=of_partition)
    site.qos("own", **{"max_jobs_accrue_pu": of_job} if of_job else {})
    jobs = [site.run(partition="a", qos="own") for _ in range(2)]
    site.wait(600)
    assert [site.job(each).priority for each in jobs] == [100, 100 if ages else 1]


@pytest.mark.parametrize("named", [("a", "debug"), ("debug", "a")])
def test_a_job_ages_within_the_limits_of_its_associations_in_all_its_partitions(named):
    site = full(*AGEING, "AccountingStorageEnforce=limits", "PartitionName=a Nodes=ALL")
    site.rows(Association("here", "physics", "alice", "a", id=10, limits={"max_jobs_accrue": 1}))
    jobs = [site.run(partitions=named), site.run(partitions=named), site.run()]
    site.wait(600)
    assert [site.job(each).priority for each in jobs] == [100, 1, 100]
