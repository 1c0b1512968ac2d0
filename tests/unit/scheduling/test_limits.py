"""Tests for association and QOS limits that involve time or races.

The scenario tests compare each individual limit with slurmctld.
"""

import pytest

from flurm.bridge.info.jobs import REASON_CODES
from flurm.bridge.shares import assoc_mgr_info, share_info
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs import validation
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.policy import assoc_qos_limits, effective_limits
from flurm.core.records.enums import Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, INITIAL_REGISTRY, MEMORY, NODE, Tres, WcKey
from flurm.sched.plan import plan
from protocol.constants import NO_VAL
from protocol.dbd_constants import QosFlag
from protocol.messages import AssocMgrInfoRequest, DbAssocMembers, DbQos, SharesRequest
from tests.support.scheduling.site import ALICE, BOB, REGISTRY_ROWS, SchedulingSite, make_spec

ENFORCE_LIMITS = "AccountingStorageEnforce=limits"


@pytest.mark.parametrize(
    ("rows", "record"), [(assoc_qos_limits.QOS_LIMITS, DbQos), (assoc_qos_limits.ASSOCIATION_LIMITS, DbAssocMembers)]
)
def test_every_protocol_limit_has_rule_with_known_reason(rows, record):
    protocol_limits = {name for name in record.__struct_fields__ if name.startswith(("grp_", "max_", "min_tres"))}
    assert {row.name for row in rows} == protocol_limits - {"max_tres_run_mins"}  # sacctmgr cannot set it.
    reasons = {
        assoc_qos_limits.limit_reason_name(INITIAL_REGISTRY, row, tres)
        for row in rows
        for tres in (CPU, MEMORY, NODE, BILLING)
    }
    assert reasons - REASON_CODES.keys() <= {"", "QOSMaxNodePerNode", "AssocMaxNodePerNode"}


def test_core_qos_flags_match_protocol():
    assert all(getattr(effective_limits, flag.name) == flag for flag in QosFlag if flag <= QosFlag.RELATIVE)


def test_limits_apply_only_when_enforced():
    site = SchedulingSite()
    site.set_limits("physics", max_jobs=1)
    assert site.states(site.run(), site.run()) == "RUNNING RUNNING"


@pytest.mark.keys("AccountingStorageEnforce.safe", "AccountingStorageEnforce.all")
@pytest.mark.parametrize(("enforce", "final_state"), [("limits", "TIMEOUT"), ("safe", "PENDING"), ("all", "PENDING")])
def test_grp_tres_mins_ends_job_or_with_safe_prevents_start(enforce, final_state):
    site = SchedulingSite(f"AccountingStorageEnforce={enforce}")
    site.put_rows(WcKey("here", "alice", "key"))
    site.set_limits("physics", grp_tres_mins={CPU: 15})
    job = site.run(2, 60, wckey="key")
    site.wait(600)
    assert site.states(job) == final_state


def test_run_minutes_are_freed_as_jobs_run():
    site = SchedulingSite(ENFORCE_LIMITS)
    site.add_qos("q", max_tres_run_mins_pu={CPU: 100})
    _, second, bobs_job = site.run(1, 60, qos="q"), site.run(1, 60, qos="q"), site.run(1, 60, BOB, qos="q")
    assert (site.reason(second), site.states(bobs_job)) == ("MaxCpuRunMinsPerUser", "RUNNING")
    site.wait(20 * 60)
    assert site.states(second) == "RUNNING"


@pytest.mark.keys("PartitionName.QOS")
def test_relative_partition_qos_limits_array_tasks_by_percentage():
    site = SchedulingSite(ENFORCE_LIMITS, "PartitionName=half Nodes=ALL QOS=half")
    site.add_qos("half", effective_limits.RELATIVE, max_tres_pu={CPU: 50})
    array = site.run(partition="half", array=parse_array("1-9"))
    assert (len(site.cluster.active), site.reason(array)) == (2, "QOSMaxCpuPerUserLimit")


def test_contradictory_limits_do_not_block_other_jobs():
    site = SchedulingSite(ENFORCE_LIMITS)
    site.add_qos("odd", min_tres_pj={CPU: 3}, max_tres_pj={CPU: 2})
    assert site.states(site.run(2, qos="odd"), site.run(3, qos="odd"), site.run(4)) == "PENDING PENDING RUNNING"


def test_concurrent_plans_cannot_exceed_limit():
    site = SchedulingSite(ENFORCE_LIMITS)
    site.set_limits("physics", max_jobs=1)
    jobs = [site.submit(required_nodes=name) for name in ("n1", "n2")]
    for command in [plan(site.cluster, [job], site.now_s).command(site.cluster, site.now_s) for job in jobs]:
        site.execute(command)
    assert site.states(*jobs) == "RUNNING PENDING"


def test_job_updated_after_planning_is_rechecked():
    site = SchedulingSite(ENFORCE_LIMITS)
    site.set_limits("physics", max_wall_pj=10)
    job = site.submit()
    command = plan(site.cluster, [job], site.now_s).command(site.cluster, site.now_s)
    site.execute(c.UpdateJob(ALICE, Target(job), {"time_limit_min": 999}, now_s=site.now_s))
    site.execute(command)
    site.wait()
    assert site.reason(job) == "AssocMaxWallDurationPerJobLimit"


@pytest.mark.parametrize("changes", [{"qos": "high"}, {"reservation": "r"}, {"licenses": "all:9"}])
def test_running_job_rejects_qos_reservation_and_license_changes(changes):
    site = SchedulingSite()
    site.add_qos("high")
    assert (
        site.execute(c.UpdateJob(ALICE, Target(site.run()), changes, now_s=site.now_s)).code is Refusal.JOB_NOT_PENDING
    )


@pytest.mark.parametrize(
    "changes",
    [{"partitions": ("debug",)}, {"qos": "normal"}, {"reservation": None}, {"features": None}, {"std_out": None}],
)
def test_update_of_running_job_accepts_unchanged_values(changes):
    site = SchedulingSite()
    job = site.run()
    assert site.execute(c.UpdateJob(ALICE, Target(job), changes | {"comment": "x"}, now_s=site.now_s)) == Done()
    assert site.job(job).script.comment == "x"


def test_nice_set_while_running_applies_after_requeue():
    site = SchedulingSite()
    job = site.run()
    before = site.job(job).priority
    assert site.execute(c.UpdateJob(ALICE, Target(job), {"nice": 10}, now_s=site.now_s)) == Done()
    site.execute(c.RequeueJob(ALICE, Target(job), now_s=site.now_s))
    assert site.job(job).spec.nice == 10 and site.job(job).priority <= before - 10


@pytest.mark.parametrize(("uid", "is_held", "nice"), [(0, False, 0), (0, True, 7), (ALICE, False, 7)])
def test_operator_release_of_unheld_job_clears_nice(uid, is_held, nice):
    site = SchedulingSite()
    job = site.submit(nice=7)
    if is_held:
        site.execute(c.UpdateJob(0, Target(job), {}, priority=0, now_s=site.now_s))
    site.execute(c.UpdateJob(uid, Target(job), {}, priority=UNLIMITED, now_s=site.now_s))
    assert site.job(job).priority and site.job(job).spec.nice == nice


@pytest.mark.parametrize(("priority", "nice"), [(5, 0), (0, 7)])
def test_explicit_priority_clears_nice_but_hold_does_not(priority, nice):
    site = SchedulingSite()
    job = site.submit(nice=7)
    site.execute(c.UpdateJob(0, Target(job), {}, priority=priority, now_s=site.now_s))
    assert (site.job(job).priority, site.job(job).spec.nice) == (priority, nice)


def test_job_of_deleted_user_pends_with_invalid_account():
    site = SchedulingSite(ENFORCE_LIMITS)
    job = site.submit(user=BOB)
    site.put_rows(REGISTRY_ROWS[-1].with_(deleted=True))
    assert site.reason(job) == "InvalidAccount"


def test_usage_threshold_blocks_or_rejects_jobs():
    site = SchedulingSite("PriorityWeightFairShare=1")
    site.add_qos("soft", usage_thres=0.5)
    site.add_qos("hard", effective_limits.ENFORCE_USAGE_THRES, usage_thres=0.5)
    site.run()
    site.wait(300)
    assert (site.reason(site.run(qos="soft")), site.submit(qos="hard")) == ("QOSUsageThreshold", Refusal.QOS_THRES)


def test_submit_limits_count_job_in_each_partition_but_once_per_account():
    site = SchedulingSite(ENFORCE_LIMITS, "PartitionName=few Nodes=ALL QOS=few")
    site.add_qos("few", max_submit_jobs_pu=1)
    site.set_limits("physics", max_submit_jobs=2)
    assert [site.submit(partitions=("debug", "few")) for _ in range(2)] == [1, Refusal.ACCOUNTING_POLICY]
    assert site.submit() == 2


def test_pending_job_hits_usage_threshold_as_usage_grows():
    site = SchedulingSite("PriorityWeightFairShare=1")
    site.add_qos("soft", usage_thres=0.6)
    site.run(4, user=BOB)
    site.wait(600)
    site.run(4, minutes=60)
    job = site.run(qos="soft")
    assert site.reason(job) == "Resources"
    site.wait(1800)
    assert site.reason(job) == "QOSUsageThreshold"


@pytest.mark.parametrize(
    ("private", "users", "accounts"), [("jobs", [ALICE, BOB], ["arts", "physics"]), ("users", [ALICE], [])]
)
def test_assoc_mgr_reports_qos_usage_per_user_and_account(private, users, accounts):
    site = SchedulingSite(f"PrivateData={private}", "AccountingStorageEnforce=limits", nodes=1, cpus=3)
    site.add_qos("small", max_jobs_pu=2)
    for user in (ALICE, ALICE, ALICE, BOB):
        site.run(user=user, qos="small")
    (qos,) = assoc_mgr_info(AssocMgrInfoRequest(flags=4, qos_list=["small"]), site.context(ALICE))[1].qos_list
    alice_usage = qos.usage.user_limit_list[0]
    assert (alice_usage.jobs, alice_usage.submit_jobs, alice_usage.tres[CPU - 1], alice_usage.tres[NODE - 1]) == (
        2,
        3,
        2,
        1,
    )
    assert [usage.uid for usage in qos.usage.user_limit_list] == users
    assert [usage.acct for usage in qos.usage.acct_limit_list or ()] == accounts


def test_root_account_reports_no_val_for_usage_and_level_fs():
    site = SchedulingSite("PriorityType=priority/multifactor", ENFORCE_LIMITS)
    root = share_info(SharesRequest(), site.context(ALICE))[1].assoc_shares_list[0]
    assert (root.name, root.usage_norm, root.level_fs) == ("root", NO_VAL, NO_VAL)


def test_assoc_mgr_and_sshare_report_same_usage():
    site = SchedulingSite("PriorityType=priority/multifactor", "AccountingStorageEnforce=limits", nodes=1, cpus=3)
    site.run(user=ALICE)
    site.wait(600)
    context = site.context(ALICE)
    (share,) = (row for row in share_info(SharesRequest(None, ["alice"]), context)[1].assoc_shares_list if row.user)
    associations = assoc_mgr_info(AssocMgrInfoRequest(flags=1, user_list=["alice"]), context)[1].assoc_list
    (alice_assoc,) = (row for row in associations if row.assoc.user)
    assert (
        float(alice_assoc.usage.usage_norm) == share.usage_norm == 1
        and alice_assoc.usage.fs_factor == share.fs_factor > 0
    )
    assert (alice_assoc.usage.level_shares * share.shares_norm, alice_assoc.assoc.priority) == (share.shares_raw, 0)


def test_zero_usage_factor_job_starts_with_exhausted_budget():
    site = SchedulingSite(ENFORCE_LIMITS)
    site.set_limits("physics", grp_tres_mins={CPU: 0})
    site.add_qos("free", usage_factor=0.0)
    assert site.states(site.run(), site.run(qos="free")) == "PENDING RUNNING"


def update_job(site, uid, job, **changes):
    return site.execute(c.UpdateJob(uid, Target(job), changes, now_s=site.now_s))


@pytest.mark.parametrize(
    ("limit", "changes", "reason"),
    [({"max_wall_pj": 10}, {"time_limit_min": 15}, "AssocMaxWallDurationPerJobLimit"),
     ({"max_tres_pj": {CPU: 1}}, {"num_tasks": 2}, "AssocMaxCpuPerJobLimit"),
     ({"max_tres_pn": {MEMORY: 100}}, {"memory_per_cpu_mib": 200}, "AssocMaxMemPerNode")],
)  # fmt: skip
def test_operator_override_lasts_until_user_updates_job(limit, changes, reason):
    site = SchedulingSite(ENFORCE_LIMITS)
    site.set_limits("physics", **limit)
    set_by_user, granted, changed_again, moved = jobs = [site.submit() for _ in range(4)]
    for uid, job in ((ALICE, set_by_user), (0, granted), (0, changed_again), (ALICE, changed_again), (0, moved)):
        update_job(site, uid, job, **changes)
    update_job(site, ALICE, moved, partitions=("debug",))
    site.wait()
    assert site.states(*jobs) == "PENDING RUNNING PENDING PENDING"
    assert {site.reason(job_id) for job_id in (set_by_user, changed_again, moved)} == {reason}


def test_operator_time_limit_override_survives_requeue():
    site = SchedulingSite(ENFORCE_LIMITS, "PartitionName=short Nodes=ALL MaxTime=20")
    site.add_qos("strict", effective_limits.DENY_LIMIT, max_wall_pj=10)
    job = site.submit(partition="short", qos="strict")
    update_job(site, 0, job, time_limit_min=600)
    site.wait()
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(300)
    assert (site.states(job), site.job(job).restarts, site.job(job).time_limit_min) == ("RUNNING", 1, 600)


def test_operator_can_assign_qos_that_user_lacks():
    site = SchedulingSite("AccountingStorageEnforce=qos")
    site.add_qos("urgent")
    site.put_rows(site.cluster.registry.association("here", "physics").with_(qos=("1",)))
    job = site.submit()
    assert (
        update_job(site, ALICE, job, qos="urgent").code
        is update_job(site, 0, job, qos="none").code
        is Refusal.INVALID_QOS
    )
    update_job(site, 0, job, qos="urgent")
    update_job(site, ALICE, job, time_limit_min=5)
    site.wait()
    assert (site.states(job), site.job(job).spec.qos, site.job(job).time_limit_min) == ("RUNNING", "urgent", 5)


@pytest.mark.parametrize(
    "limit",
    [{"grp_wall": 8}, {"grp_tres_mins": {CPU: 17}}, {"grp_tres_run_mins": {CPU: 17}}, {"max_tres_mins_pj": {CPU: 17}}],
)
def test_deny_on_limit_rejects_excess_minutes_and_caps_implicit_time(limit):
    site = SchedulingSite(ENFORCE_LIMITS)
    site.add_qos("strict", effective_limits.DENY_LIMIT, **limit)
    assert site.submit(2, 9, qos="strict") is Refusal.ACCOUNTING_POLICY
    assert site.job(site.run(2, None, qos="strict")).time_limit_min == 8


@pytest.mark.parametrize(
    ("limit", "options", "minutes"),
    [({}, {}, 20), ({"max_wall_pj": 12}, {}, None), ({"max_tres_mins_pj": {CPU: 13}}, {}, 13),
     ({"max_tres_mins_pj": {CPU: 13}}, {"exclusive": 0}, 6), ({"grp_tres_run_mins": {CPU: 17}}, {}, 7),
     ({"grp_tres_mins": {CPU: 18}}, {}, 8), ({"grp_tres_mins": {CPU: 14}}, {}, None)],
)  # fmt: skip
def test_time_min_job_gets_longest_time_that_limits_allow(limit, options, minutes):
    site = SchedulingSite("AccountingStorageEnforce=safe", "PartitionName=short Nodes=ALL MaxTime=20")
    site.set_limits("physics", **limit)
    site.run(1, 10)
    assert site.job(site.run(1, 30, partition="short", time_min_min=5, **options)).time_limit_min == minutes


def test_time_min_job_reports_association_limit_not_partition_time():
    site = SchedulingSite(ENFORCE_LIMITS, "PartitionName=short Nodes=ALL MaxTime=20")
    site.set_limits("physics", max_jobs=0)
    assert site.reason(site.run(1, 30, partition="short", time_min_min=5)) == "AssocMaxJobsLimit"


def test_wckey_is_lowercased():
    site = SchedulingSite("TrackWCKey=yes")
    assert site.job(site.submit(wckey="ProjectX")).spec.wckey == "projectx"


@pytest.mark.parametrize("limit", [{CPU: 2}, {MEMORY: 250}])
@pytest.mark.parametrize("nodes", [{}, {"min_nodes": 2, "max_nodes": 2}])
def test_job_is_spread_to_respect_per_node_limit(limit, nodes):
    site = SchedulingSite(ENFORCE_LIMITS, cpus=4)
    site.set_limits("physics", max_tres_pn=limit)
    assert [share.held.cpus for share in site.job(site.run(4, **nodes)).allocation.shares] == [2, 2]


def test_limit_check_uses_default_memory_of_each_partition():
    site = SchedulingSite(ENFORCE_LIMITS, "PartitionName=fat Nodes=ALL DefMemPerCPU=400")
    site.set_limits("physics", max_tres_pj={MEMORY: 500})
    job = site.job(site.run(2, partitions=("fat", "debug")))
    assert (job.state.name, job.partition) == ("RUNNING", "debug")


@pytest.mark.parametrize(
    ("limit", "is_accepted"), [({"min_tres_pj": {NODE: 2}}, True), ({"max_tres_pj": {NODE: 1}}, False)]
)
def test_deny_on_limit_derives_node_count_from_ntasks_per_node(limit, is_accepted):
    site = SchedulingSite(ENFORCE_LIMITS)
    site.add_qos("strict", effective_limits.DENY_LIMIT, **limit)
    assert site.submit(3, ntasks_per_node=2, qos="strict") == (1 if is_accepted else Refusal.ACCOUNTING_POLICY)


@pytest.mark.parametrize(
    ("limit", "less_mib", "is_accepted"),
    [("max_tres_pj", 1, False), ("max_tres_pj", 0, True), ("min_tres_pj", 0, True)],
)
def test_deny_on_limit_counts_mem_zero_as_whole_node(limit, less_mib, is_accepted):
    site = SchedulingSite(ENFORCE_LIMITS)
    site.add_qos(
        "strict", effective_limits.DENY_LIMIT, **{limit: {MEMORY: site.cluster.nodes["n1"].job_memory_mib - less_mib}}
    )
    job = site.submit(1, memory_per_cpu_mib=None, memory_per_node_mib=0, qos="strict")
    assert job == (1 if is_accepted else Refusal.ACCOUNTING_POLICY)


@pytest.mark.parametrize(
    ("limit", "reason"),
    [({"grp_tres": {CPU: 3}}, "QOSGrpCpuLimit"), ({"max_tres_pj": {CPU: 3}}, "QOSMaxCpuPerJobLimit"),
     ({"max_tres_mins_pj": {CPU: 39}}, "QOSMaxCpuMinutesPerJobLimit"), ({"max_tres_pu": {CPU: 4}}, None),
     ({"max_tres_pn": {CPU: 2}}, None), ({"max_wall_pj": 10}, None)],
)  # fmt: skip
def test_deny_on_limit_sums_hetjob_components(limit, reason):
    site = SchedulingSite(ENFORCE_LIMITS)
    site.add_qos("strict", effective_limits.DENY_LIMIT, **limit)
    component = c.SubmitJob(make_spec(2, qos="strict"), now_s=site.now_s)
    rejection = validation.validate_submission(site.cluster, component.with_(other_components=(component,)))
    assert (rejection and rejection.text) == reason


def test_relative_license_limit_is_percentage_of_total():
    site = SchedulingSite(ENFORCE_LIMITS, "Licenses=lic:70")
    site.put_rows(Tres("license/lic", 1001))
    site.add_qos("tenth", effective_limits.RELATIVE, max_tres_pu={1001: 10})
    jobs = [site.run(qos="tenth", licenses=f"lic:{count}") for count in (7, 1)]
    assert site.states(*jobs) == "RUNNING PENDING"


def test_relative_billing_limit_is_percentage_of_partition_billing():
    site = SchedulingSite(
        ENFORCE_LIMITS,
        "Licenses=lic:10",
        "PartitionName=dear Nodes=ALL QOS=half TRESBillingWeights=CPU=10,License/lic=2",
    )
    site.add_qos("half", effective_limits.RELATIVE, max_tres_pj={BILLING: 50})
    assert site.states(site.run(4, partition="dear"), site.run(3, partition="dear")) == "PENDING RUNNING"
