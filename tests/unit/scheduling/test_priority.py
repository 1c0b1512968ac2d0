"""Tests for multifactor priorities over time and for usage decay."""

import pytest

from flurm.bridge import configure
from flurm.bridge.jobs.job_submit_targets import plugin_targets
from flurm.bridge.shares import assoc_mgr_info
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.policy import usage
from flurm.core.policy.priority import priority_in
from flurm.core.records.registry import BILLING, Association, Tres
from flurm.sched.policies import Backfill
from flurm.sched.priority import decay
from flurm.sched.priority.fair_tree import ShareTree
from flurm.sched.queue import queue_order
from protocol import messages as wire
from protocol.codec import decode_body
from protocol.constants import NICE_OFFSET, MessageType
from protocol.dbd_constants import QosFlag
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, load_config

AGE_PRIORITY = "PriorityWeightAge=1000", "PriorityMaxAge=100", "PriorityCalcPeriod=1"


def full_site(*lines, **options):
    """Build a cluster in which a long job of Alice's occupies every CPU."""
    site = SchedulingSite(*lines, **options)
    site.run(4, 10_000)
    return site


@pytest.mark.keys("PriorityWeightAge", "PriorityMaxAge", "PriorityCalcPeriod")
def test_age_factor_grows_each_period_until_max_age():
    site = full_site(*AGE_PRIORITY)
    job, priorities = site.run(), []
    for seconds in (59, 1, 540, 9000):
        site.wait(seconds)
        priorities.append(site.job(job).priority)
    assert priorities == [1, 10, 100, 1000]


@pytest.mark.keys("PriorityFlags.ACCRUE_ALWAYS", "PriorityFlags.CALCULATE_RUNNING")
@pytest.mark.parametrize(
    ("flags", "expected"), [("FAIR_TREE", [1, 1]), ("ACCRUE_ALWAYS", [1, 100]), ("CALCULATE_RUNNING", [100, 1])]
)
def test_running_and_ineligible_jobs_age_only_with_flag(flags, expected):
    site = full_site(*AGE_PRIORITY, f"PriorityFlags={flags}")
    site.run(begin_s=site.now_s + 9999)
    site.wait(600)
    assert [site.job(job_id).priority for job_id in (1, 2)] == expected


def test_accrue_always_age_resets_on_requeue():
    site = SchedulingSite(*AGE_PRIORITY, "PriorityFlags=ACCRUE_ALWAYS")
    job = site.run(4, 10_000)
    site.wait(3000)
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(60)
    assert site.job(job).priority == 10


def test_max_jobs_accrue_limits_ageing_jobs():
    site = full_site(*AGE_PRIORITY, "AccountingStorageEnforce=limits")
    site.set_limits("physics", max_jobs_accrue=1)
    first, second = site.run(), site.run()
    site.wait(600)
    assert [site.job(job_id).priority for job_id in (first, second)] == [100, 1]
    site.cancel(first)
    site.wait(120)
    assert site.job(second).priority == 20


@pytest.mark.keys("PriorityFavorSmall", "PriorityType")
@pytest.mark.parametrize(
    ("line", "is_first"), [("", True), ("PriorityFavorSmall=YES", False), ("PriorityType=priority/basic", False)]
)
def test_job_size_factor_favours_large_jobs_by_default(line, is_first):
    site = full_site("PriorityWeightJobSize=100", line)
    small, large = site.run(1), site.run(4)
    assert (site.job(large).priority > site.job(small).priority) is is_first


@pytest.mark.keys("PriorityWeightFairShare")
@pytest.mark.parametrize(("flags", "expected"), [("FAIR_TREE", 100), ("INCR_ONLY", 300)])
@pytest.mark.keys("PriorityFlags.INCR_ONLY")
def test_usage_lowers_priority_unless_incr_only(flags, expected):
    site = full_site("PriorityWeightFairShare=300", f"PriorityFlags={flags}")
    alices_job, bobs_job = site.run(), site.run(user=BOB)
    site.wait(300)
    assert (site.job(alices_job).priority, site.job(bobs_job).priority) == (expected, 300)


@pytest.mark.keys("FairShareDampeningFactor")
def test_dampening_softens_the_classic_formula():
    site = full_site("PriorityFlags=NO_FAIR_TREE", "FairShareDampeningFactor=3")
    site.wait(300)
    factors = [
        ShareTree(site.cluster, dampening).factors()[5] for dampening in (1, site.config.fair_share_dampening_factor)
    ]
    assert factors == pytest.approx([0.125, 0.5])


@pytest.mark.keys("PriorityFlags.NO_FAIR_TREE", "PriorityFlags.DEPTH_OBLIVIOUS")
def test_depth_oblivious_does_not_penalize_idle_user_in_busy_account():
    factors = []
    for flags in ("NO_FAIR_TREE", "DEPTH_OBLIVIOUS"):
        site = full_site(f"PriorityFlags={flags}")
        site.put_rows(Association("here", "physics", "bob", id=7))
        site.wait(300)
        factors.append(ShareTree(site.cluster).factors()[7])
    assert factors == pytest.approx([0.125, 1])


@pytest.mark.keys("PriorityDecayHalfLife", "PriorityUsageResetPeriod")
@pytest.mark.parametrize(
    ("lines", "remaining"),
    [(["PriorityDecayHalfLife=1-0"], 0.5), (["PriorityDecayHalfLife=0"], 1), (["PriorityUsageResetPeriod=DAILY"], 0)],
)
def test_usage_decay_and_reset_after_one_day(lines, remaining):
    site = SchedulingSite(*lines)
    no_decay_qos = site.add_qos("bank", QosFlag.NO_DECAY.value, usage_factor=2.0)
    site.run(4, 5, qos="bank")
    site.wait(300)
    site.wait(24 * 3600)
    assert site.cluster.usage[5][BILLING] == pytest.approx(2400 * remaining)
    assert site.cluster.qos_usage[no_decay_qos][BILLING] == 2400


@pytest.mark.parametrize("after_s", [0, 1])
def test_reset_now_applies_once_even_right_after_recalculation(after_s):
    lines = *AGE_PRIORITY, "PriorityDecayHalfLife=0"
    site = full_site(*lines)
    site.wait(120)
    assert site.cluster.priority_state.calculated_s == site.now_s and site.cluster.usage[5][BILLING] == 480
    site.wait(after_s)
    site.execute(
        configure.build_configure_command(
            load_config(*lines, "PriorityUsageResetPeriod=NOW"), now_s=site.now_s, keep_changes=False
        )
    )
    site.wait(0)
    site.wait(120)
    assert site.cluster.usage[5][BILLING] == pytest.approx(480, abs=4)


@pytest.mark.parametrize("priorities", [AGE_PRIORITY, ("PriorityType=priority/multifactor",)])
@pytest.mark.parametrize("after_s", [10, 130])
def test_reset_now_applies_even_if_reverted_immediately(priorities, after_s):
    lines = *priorities, "PriorityDecayHalfLife=0"
    site = full_site(*lines)
    site.wait(after_s)
    for reset in ("NOW", "NONE"):
        config = load_config(*lines, f"PriorityUsageResetPeriod={reset}")
        site.execute(configure.build_configure_command(config, now_s=site.now_s, keep_changes=False))
        site.wait(1)
    assert usage.charge_and_decay(site.cluster, site.now_s).usage[5][BILLING] <= 8


def test_new_leader_resumes_priority_recalculation(monkeypatch):
    monkeypatch.setattr(decay, "BATCH_SIZE", 2)
    site = full_site(*AGE_PRIORITY)
    jobs = [site.run() for _ in range(5)]
    site.now_s += 60
    (decay_command,) = decay.due_priority_commands(site.cluster, site.now_s)
    site.execute(decay_command)
    site.execute(*decay.due_priority_commands(site.cluster, site.now_s))
    assert [site.job(job_id).priority for job_id in jobs] == [10, 10, 1, 1, 1]
    usage, site.cluster = site.cluster.usage, snapshot.load(snapshot.dump(site.cluster))
    site.execute(decay_command)
    site.wait()
    assert {site.job(job_id).priority for job_id in jobs} == {10} and site.cluster.usage == usage


def test_recalculation_continues_after_clock_correction():
    site = SchedulingSite(*AGE_PRIORITY)
    site.wait(10**8)
    site.now_s -= 10**8
    site.run(4, 100)
    job = site.run()
    site.wait(600)
    assert site.job(job).priority == 100 and site.cluster.usage[5][BILLING] == pytest.approx(2400, rel=0.01)


def test_queue_order_is_preserved_when_weights_are_removed():
    site = full_site("PriorityWeightJobSize=100")
    small, large = site.run(1), site.run(4)
    site.execute(configure.build_configure_command(load_config(), now_s=site.now_s, keep_changes=True))
    new = site.run()
    assert list(site.plan.verdicts) == [large, small, new]


def test_priority_is_same_before_and_after_first_recalculation():
    site = full_site()
    weights = "PriorityWeightJobSize=800", "PriorityWeightPartition=2000", "PriorityWeightTRES=cpu=80"
    config = load_config(*weights, "PartitionName=best Nodes=n1 PriorityJobFactor=4")
    site.execute(configure.build_configure_command(config, now_s=site.now_s, keep_changes=True))
    assert site.job(site.submit(2)).priority == 400 + 500 + 40
    assert site.job(site.run(2)).priority == 400 + 500 + 40


def test_user_cannot_set_site_factor_or_pin_priority():
    site = full_site("PriorityWeightFairShare=300")
    record = make_job_description(site_factor=NICE_OFFSET + 999, priority=9999)
    plugin_targets(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, site.context(ALICE))
    job = site.send_rpc(MessageType.REQUEST_SUBMIT_BATCH_JOB, record).job_id
    site.execute(c.UpdateJob(ALICE, Target(job), priority=299, now_s=site.now_s))
    assert site.job(job).priority == 299
    site.wait(300)
    assert site.job(job).priority == 99


def test_policy_site_factor_is_added():
    class FavourBobPolicy(Backfill):
        def site_factor(self, cluster, job):
            return 500 * (job.spec.user_name == "bob")

    site = full_site(*AGE_PRIORITY, policies=[FavourBobPolicy()])
    alices_job, bobs_job = site.run(), site.run(user=BOB)
    assert list(site.plan.verdicts) == [bobs_job, alices_job] and site.job(bobs_job).priority == 500


def test_sprio_keeps_private_jobs_private():
    site = full_site(*AGE_PRIORITY, "PrivateData=jobs")
    alices_job, _ = site.run(), site.run(user=BOB)
    _, response = site.send_rpc(MessageType.REQUEST_PRIORITY_FACTORS, wire.PriorityFactorsRequest())
    records = decode_body(MessageType.RESPONSE_PRIORITY_FACTORS, response, NEWEST).priority_factors_list
    assert [factors.step_id.job_id for factors in records] == [alices_job]


def test_partition_factor_does_not_carry_over_to_other_partition():
    site = full_site("PriorityWeightPartition=100", "PartitionName=best Nodes=n1 PriorityJobFactor=10 State=DOWN")
    job = site.job(site.run(partitions=("best", "debug")))
    assert priority_in(job, "debug", "normal") == site.job(site.run()).priority < job.priority


@pytest.mark.parametrize("changed", [2, 3])
def test_updated_array_task_keeps_queue_position(changed):
    site = SchedulingSite(nodes=1, cpus=1)
    array = site.run(array=ArrayRequest(0b111110))
    site.execute(c.UpdateJob(0, Target(array, 1 << changed), {"time_limit_min": 9}, now_s=site.now_s))
    run_order = []
    for _ in range(5):
        (task,) = map(site.job, site.cluster.active)
        run_order.append(task.array.task_id)
        site.execute(c.KillJob(0, Target(array, 1 << run_order[-1]), now_s=site.now_s))
        site.wait()
    assert run_order == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(("array", "is_first"), [(None, False), (ArrayRequest(0b1), True)])
def test_requeued_job_loses_ties_but_array_task_keeps_position(array, is_first):
    site = SchedulingSite("PriorityWeightQOS=100", nodes=1, cpus=1)
    requeued, waiting = site.run(array=array), site.run()
    site.wait(10)
    site.execute(c.RequeueJob(0, Target(requeued), now_s=site.now_s))
    site.execute(c.EpilogDone(requeued, "n1", now_s=site.now_s))
    assert queue_order(site.cluster, site.now_s + 999) == ((requeued, waiting) if is_first else (waiting, requeued))


@pytest.mark.parametrize(("weight", "raw", "billed"), [(0.5, 50, 0), (1.75, 175, 100)])
def test_fair_share_usage_includes_fractional_billing(weight, raw, billed):
    site = SchedulingSite(f"PartitionName=cheap Nodes=ALL TRESBillingWeights=CPU={weight}", "PriorityDecayHalfLife=0",
                "PriorityUsageResetPeriod=NONE")  # fmt: skip
    job = site.run(partition="cheap")
    site.wait(100)
    site.cancel(job)
    cluster = snapshot.load(snapshot.dump(site.cluster))
    association = cluster.registry.association("here", "physics", "alice")
    assert (ShareTree(cluster).raw_usage(association), cluster.usage[association.id][BILLING]) == (raw, billed)


def test_assoc_mgr_reports_fractional_usage():
    site = SchedulingSite("PartitionName=cheap Nodes=ALL TRESBillingWeights=CPU=0.0625")
    site.run(partition="cheap")
    site.wait(10)
    _, response = assoc_mgr_info(wire.AssocMgrInfoRequest(flags=1), site.context(0))
    assert max(float(association.usage.usage_raw) for association in response.assoc_list) == 0.625


def test_license_priority_is_proportional_to_share_of_total():
    site = full_site("Licenses=lic:70", "PriorityWeightTRES=license/lic=700")
    site.put_rows(Tres("license/lic", 1001))
    assert [site.job(site.run(licenses=f"lic:{count}")).priority for count in (35, 70)] == [350, 700]


def test_mem_zero_priority_uses_smallest_node():
    nodes = "NodeName=small RealMemory=1000", "NodeName=large RealMemory=3000", "PartitionName=mixed Nodes=small,large"
    site = full_site(*nodes, "SelectTypeParameters=CR_Core_Memory", "PriorityWeightTRES=mem=400")
    jobs = [site.submit(partition="mixed", memory_per_node_mib=value) for value in (0, 1000)]
    assert [site.job(value).priority for value in jobs] == [100, 100]


@pytest.mark.parametrize(("partition_limit", "job_limit", "ages"), [(1, None, True), (3, 1, False), (1, 3, True)])
def test_accrue_limit_of_partition_qos_is_ignored(partition_limit, job_limit, ages):
    site = full_site(*AGE_PRIORITY, "AccountingStorageEnforce=limits", "PartitionName=a Nodes=ALL QOS=its")
    site.add_qos("its", max_jobs_accrue_pu=partition_limit)
    site.add_qos("own", **{"max_jobs_accrue_pu": job_limit} if job_limit else {})
    jobs = [site.run(partition="a", qos="own") for _ in range(2)]
    site.wait(600)
    assert [site.job(job_id).priority for job_id in jobs] == [100, 100 if ages else 1]


@pytest.mark.parametrize("partitions", [("a", "debug"), ("debug", "a")])
def test_accrue_limits_of_all_partition_associations_apply(partitions):
    site = full_site(*AGE_PRIORITY, "AccountingStorageEnforce=limits", "PartitionName=a Nodes=ALL")
    site.put_rows(Association("here", "physics", "alice", "a", id=10, limits={"max_jobs_accrue": 1}))
    jobs = [site.run(partitions=partitions), site.run(partitions=partitions), site.run()]
    site.wait(600)
    assert [site.job(job_id).priority for job_id in jobs] == [100, 1, 100]
