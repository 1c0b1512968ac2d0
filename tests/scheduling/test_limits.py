"""Limits where time or a race plays a part; the stories have each beside slurmctld."""

import pytest

from flurm.bridge.shares import assoc_mgr_info, share_info
from flurm.bridge.shown.jobs import REASONS
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs import acceptance
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.policy import limits, terms
from flurm.core.records.enums import Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, FIRST, MEMORY, NODE, Tres, WcKey
from flurm.sched.plan import plan
from protocol.constants import NO_VAL
from protocol.dbd_constants import QosFlag
from protocol.messages import AssocMgrInfoRequest, DbAssocMembers, DbQos, SharesRequest
from tests.scheduling.site import ALICE, BOB, ROWS, Site, spec_of

LIMITS = "AccountingStorageEnforce=limits"


@pytest.mark.parametrize(("rows", "record"), [(limits.OF_QOS, DbQos), (limits.OF_ASSOCIATIONS, DbAssocMembers)])
def test_every_limit_on_the_wire_has_a_row_with_a_reason_that_clients_know(rows, record):
    on_the_wire = {name for name in record.__struct_fields__ if name.startswith(("grp_", "max_", "min_tres"))}
    assert {row.name for row in rows} == on_the_wire - {"max_tres_run_mins"}  # sacctmgr cannot set that one
    reasons = {limits.reason_of(FIRST, row, tres) for row in rows for tres in (CPU, MEMORY, NODE, BILLING)}
    assert reasons - REASONS.keys() <= {"", "QOSMaxNodePerNode", "AssocMaxNodePerNode"}


def test_the_flags_of_the_core_are_those_of_the_wire():
    assert all(getattr(terms, each.name) == each for each in QosFlag if each <= QosFlag.RELATIVE)


def test_limits_hold_only_where_they_are_enforced():
    site = Site()
    site.limit("physics", max_jobs=1)
    assert site.states(site.run(), site.run()) == "RUNNING RUNNING"


@pytest.mark.keys("AccountingStorageEnforce.safe", "AccountingStorageEnforce.all")
@pytest.mark.parametrize(("word", "end"), [("limits", "TIMEOUT"), ("safe", "PENDING"), ("all", "PENDING")])
def test_a_job_beyond_the_minutes_that_are_left_is_ended_or_never_begun(word, end):
    site = Site(f"AccountingStorageEnforce={word}")
    site.rows(WcKey("here", "alice", "key"))
    site.limit("physics", grp_tres_mins={CPU: 15})
    job = site.run(2, 60, wckey="key")
    site.wait(600)
    assert site.states(job) == end


def test_minutes_to_come_get_fewer_as_jobs_run():
    site = Site(LIMITS)
    site.qos("q", max_tres_run_mins_pu={CPU: 100})
    _, second, his = site.run(1, 60, qos="q"), site.run(1, 60, qos="q"), site.run(1, 60, BOB, qos="q")
    assert (site.reason(second), site.states(his)) == ("MaxCpuRunMinsPerUser", "RUNNING")
    site.wait(20 * 60)
    assert site.states(second) == "RUNNING"


@pytest.mark.keys("PartitionName.QOS")
def test_a_relative_qos_of_a_partition_counts_in_percents_and_tasks_count_one_by_one():
    site = Site(LIMITS, "PartitionName=half Nodes=ALL QOS=half")
    site.qos("half", terms.RELATIVE, max_tres_pu={CPU: 50})
    array = site.run(partition="half", array=parse_array("1-9"))
    assert (len(site.cluster.active), site.reason(array)) == (2, "QOSMaxCpuPerUserLimit")


def test_limits_that_contradict_each_other_hold_nobody_else_up():
    site = Site(LIMITS)
    site.qos("odd", min_tres_pj={CPU: 3}, max_tres_pj={CPU: 2})
    assert site.states(site.run(2, qos="odd"), site.run(3, qos="odd"), site.run(4)) == "PENDING PENDING RUNNING"


def test_of_two_plans_made_side_by_side_only_one_gets_the_last_place_below_a_limit():
    site = Site(LIMITS)
    site.limit("physics", max_jobs=1)
    jobs = [site.submit(required_nodes=name) for name in ("n1", "n2")]
    for command in [plan(site.cluster, [job], site.now_s).command(site.cluster, site.now_s) for job in jobs]:
        site.do(command)
    assert site.states(*jobs) == "RUNNING PENDING"


def test_a_job_that_is_changed_behind_the_plans_back_is_looked_at_anew():
    site = Site(LIMITS)
    site.limit("physics", max_wall_pj=10)
    job = site.submit()
    command = plan(site.cluster, [job], site.now_s).command(site.cluster, site.now_s)
    site.do(c.UpdateJob(ALICE, Target(job), {"time_limit_min": 999}, now_s=site.now_s))
    site.do(command)
    site.wait()
    assert site.reason(job) == "AssocMaxWallDurationPerJobLimit"


@pytest.mark.parametrize("changes", [{"qos": "high"}, {"reservation": "r"}, {"licenses": "all:9"}])
def test_a_running_job_keeps_the_terms_that_it_was_started_on(changes):
    site = Site()
    site.qos("high")
    assert site.do(c.UpdateJob(ALICE, Target(site.run()), changes, now_s=site.now_s)).code is Refusal.JOB_NOT_PENDING


@pytest.mark.parametrize(
    "changes",
    [{"partitions": ("debug",)}, {"qos": "normal"}, {"reservation": None}, {"features": None}, {"std_out": None}],
)
def test_an_update_may_repeat_what_a_running_job_has(changes):
    site = Site()
    job = site.run()
    assert site.do(c.UpdateJob(ALICE, Target(job), changes | {"comment": "x"}, now_s=site.now_s)) == Done()
    assert site.job(job).script.comment == "x"


def test_a_running_job_that_is_made_nicer_comes_back_so():
    site = Site()
    job = site.run()
    before = site.job(job).priority
    assert site.do(c.UpdateJob(ALICE, Target(job), {"nice": 10}, now_s=site.now_s)) == Done()
    site.do(c.RequeueJob(ALICE, Target(job), now_s=site.now_s))
    assert site.job(job).spec.nice == 10 and site.job(job).priority <= before - 10


@pytest.mark.parametrize(("by", "is_held", "nice"), [(0, False, 0), (0, True, 7), (ALICE, False, 7)])
def test_an_operators_release_of_a_job_that_is_not_held_clears_its_nice_value(by, is_held, nice):
    site = Site()
    job = site.submit(nice=7)
    if is_held:
        site.do(c.UpdateJob(0, Target(job), {}, priority=0, now_s=site.now_s))
    site.do(c.UpdateJob(by, Target(job), {}, priority=UNLIMITED, now_s=site.now_s))
    assert site.job(job).priority and site.job(job).spec.nice == nice


@pytest.mark.parametrize(("priority", "nice"), [(5, 0), (0, 7)])
def test_a_priority_that_is_set_takes_the_place_of_the_nice_value_and_a_hold_does_not(priority, nice):
    site = Site()
    job = site.submit(nice=7)
    site.do(c.UpdateJob(0, Target(job), {}, priority=priority, now_s=site.now_s))
    assert (site.job(job).priority, site.job(job).spec.nice) == (priority, nice)


def test_the_job_of_a_user_who_was_removed_does_not_start_free_of_limits():
    site = Site(LIMITS)
    job = site.submit(user=BOB)
    site.rows(ROWS[-1].with_(deleted=True))
    assert site.reason(job) == "InvalidAccount"


def test_below_a_usage_threshold_jobs_wait_or_are_refused():
    site = Site("PriorityWeightFairShare=1")
    site.qos("soft", usage_thres=0.5)
    site.qos("hard", terms.ENFORCE_USAGE_THRES, usage_thres=0.5)
    site.run()
    site.wait(300)
    assert (site.reason(site.run(qos="soft")), site.submit(qos="hard")) == ("QOSUsageThreshold", Refusal.QOS_THRES)


def test_a_job_counts_for_the_submit_limits_of_all_its_partitions_and_once_for_its_account():
    site = Site(LIMITS, "PartitionName=few Nodes=ALL QOS=few")
    site.qos("few", max_submit_jobs_pu=1)
    site.limit("physics", max_submit_jobs=2)
    assert [site.submit(partitions=("debug", "few")) for _ in range(2)] == [1, Refusal.ACCOUNTING_POLICY]
    assert site.submit() == 2


def test_a_job_that_waits_falls_below_a_usage_threshold_as_its_owner_uses_more():
    site = Site("PriorityWeightFairShare=1")
    site.qos("soft", usage_thres=0.6)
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
def test_a_qos_tells_what_each_user_and_account_has_of_it(private, users, accounts):
    site = Site(f"PrivateData={private}", "AccountingStorageEnforce=limits", nodes=1, cpus=3)
    site.qos("small", max_jobs_pu=2)
    for user in (ALICE, ALICE, ALICE, BOB):
        site.run(user=user, qos="small")
    (qos,) = assoc_mgr_info(AssocMgrInfoRequest(flags=4, qos_list=["small"]), site.context(ALICE))[1].qos_list
    hers = qos.usage.user_limit_list[0]
    assert (hers.jobs, hers.submit_jobs, hers.tres[CPU - 1], hers.tres[NODE - 1]) == (2, 3, 2, 1)
    assert [each.uid for each in qos.usage.user_limit_list] == users
    assert [each.acct for each in qos.usage.acct_limit_list or ()] == accounts


def test_the_root_account_has_no_share_of_usage_and_no_level_in_the_way_that_json_knows():
    site = Site("PriorityType=priority/multifactor", LIMITS)
    root = share_info(SharesRequest(), site.context(ALICE))[1].assoc_shares_list[0]
    assert (root.name, root.usage_norm, root.level_fs) == ("root", NO_VAL, NO_VAL)


def test_the_association_manager_tells_the_shares_and_usage_that_sshare_tells():
    site = Site("PriorityType=priority/multifactor", "AccountingStorageEnforce=limits", nodes=1, cpus=3)
    site.run(user=ALICE)
    site.wait(600)
    context = site.context(ALICE)
    (share,) = (each for each in share_info(SharesRequest(None, ["alice"]), context)[1].assoc_shares_list if each.user)
    told = assoc_mgr_info(AssocMgrInfoRequest(flags=1, user_list=["alice"]), context)[1].assoc_list
    (hers,) = (each for each in told if each.assoc.user)
    assert float(hers.usage.usage_norm) == share.usage_norm == 1 and hers.usage.fs_factor == share.fs_factor > 0
    assert (hers.usage.level_shares * share.shares_norm, hers.assoc.priority) == (share.shares_raw, 0)


def test_a_job_that_costs_nothing_starts_though_the_budget_is_spent():
    site = Site(LIMITS)
    site.limit("physics", grp_tres_mins={CPU: 0})
    site.qos("free", usage_factor=0.0)
    assert site.states(site.run(), site.run(qos="free")) == "PENDING RUNNING"


def change(site, who, job, **changes):
    return site.do(c.UpdateJob(who, Target(job), changes, now_s=site.now_s))


@pytest.mark.parametrize(
    ("limit", "changes", "reason"),
    [({"max_wall_pj": 10}, {"time_limit_min": 15}, "AssocMaxWallDurationPerJobLimit"),
     ({"max_tres_pj": {CPU: 1}}, {"num_tasks": 2}, "AssocMaxCpuPerJobLimit"),
     ({"max_tres_pn": {MEMORY: 100}}, {"memory_per_cpu_mib": 200}, "AssocMaxMemPerNode")],
)  # fmt: skip
def test_what_an_operator_sets_holds_beyond_limits_until_the_user_changes_it(limit, changes, reason):
    site = Site(LIMITS)
    site.limit("physics", **limit)
    own, granted, changed_again, moved = jobs = [site.submit() for _ in range(4)]
    for who, job in ((ALICE, own), (0, granted), (0, changed_again), (ALICE, changed_again), (0, moved)):
        change(site, who, job, **changes)
    change(site, ALICE, moved, partitions=("debug",))
    site.wait()
    assert site.states(*jobs) == "PENDING RUNNING PENDING PENDING"
    assert {site.reason(each) for each in (own, changed_again, moved)} == {reason}


def test_a_job_that_an_operator_has_given_more_time_than_its_partition_allows_runs_again_when_it_is_requeued():
    site = Site(LIMITS, "PartitionName=short Nodes=ALL MaxTime=20")
    site.qos("strict", terms.DENY_LIMIT, max_wall_pj=10)
    job = site.submit(partition="short", qos="strict")
    change(site, 0, job, time_limit_min=600)
    site.wait()
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(300)
    assert (site.states(job), site.job(job).restarts, site.job(job).time_limit_min) == ("RUNNING", 1, 600)


def test_an_operator_may_give_a_job_a_qos_that_its_user_has_not():
    site = Site("AccountingStorageEnforce=qos")
    site.qos("urgent")
    site.rows(site.cluster.registry.association("here", "physics").with_(qos=("1",)))
    job = site.submit()
    assert change(site, ALICE, job, qos="urgent").code is change(site, 0, job, qos="none").code is Refusal.INVALID_QOS
    change(site, 0, job, qos="urgent")
    change(site, ALICE, job, time_limit_min=5)
    site.wait()
    assert (site.states(job), site.job(job).spec.qos, site.job(job).time_limit_min) == ("RUNNING", "urgent", 5)


@pytest.mark.parametrize(
    "limit",
    [{"grp_wall": 8}, {"grp_tres_mins": {CPU: 17}}, {"grp_tres_run_mins": {CPU: 17}}, {"max_tres_mins_pj": {CPU: 17}}],
)
def test_under_deny_on_limit_a_job_is_refused_more_minutes_than_there_are_and_gets_those_if_it_names_none(limit):
    site = Site(LIMITS)
    site.qos("strict", terms.DENY_LIMIT, **limit)
    assert site.submit(2, 9, qos="strict") is Refusal.ACCOUNTING_POLICY
    assert site.job(site.run(2, None, qos="strict")).time_limit_min == 8


@pytest.mark.parametrize(
    ("limit", "more", "minutes"),
    [({}, {}, 20), ({"max_wall_pj": 12}, {}, None), ({"max_tres_mins_pj": {CPU: 13}}, {}, 13),
     ({"max_tres_mins_pj": {CPU: 13}}, {"exclusive": 0}, 6), ({"grp_tres_run_mins": {CPU: 17}}, {}, 7),
     ({"grp_tres_mins": {CPU: 18}}, {}, 8), ({"grp_tres_mins": {CPU: 14}}, {}, None)],
)  # fmt: skip
def test_a_job_with_a_least_time_gets_as_much_as_its_partition_and_its_limits_allow(limit, more, minutes):
    site = Site("AccountingStorageEnforce=safe", "PartitionName=short Nodes=ALL MaxTime=20")
    site.limit("physics", **limit)
    site.run(1, 10)
    assert site.job(site.run(1, 30, partition="short", time_min_min=5, **more)).time_limit_min == minutes


def test_such_a_job_is_told_of_the_limit_that_keeps_it_back_rather_than_of_its_partitions():
    site = Site(LIMITS, "PartitionName=short Nodes=ALL MaxTime=20")
    site.limit("physics", max_jobs=0)
    assert site.reason(site.run(1, 30, partition="short", time_min_min=5)) == "AssocMaxJobsLimit"


def test_a_wckey_is_one_however_it_is_typed():
    site = Site("TrackWCKey=yes")
    assert site.job(site.submit(wckey="ProjectX")).spec.wckey == "projectx"


@pytest.mark.parametrize("limit", [{CPU: 2}, {MEMORY: 250}])
@pytest.mark.parametrize("nodes", [{}, {"min_nodes": 2, "max_nodes": 2}])
def test_a_job_is_spread_so_that_a_limit_on_each_node_holds(limit, nodes):
    site = Site(LIMITS, cpus=4)
    site.limit("physics", max_tres_pn=limit)
    assert [each.held.cpus for each in site.job(site.run(4, **nodes)).allocation.shares] == [2, 2]


def test_a_job_in_several_partitions_counts_for_the_default_memory_of_each_there():
    site = Site(LIMITS, "PartitionName=fat Nodes=ALL DefMemPerCPU=400")
    site.limit("physics", max_tres_pj={MEMORY: 500})
    job = site.job(site.run(2, partitions=("fat", "debug")))
    assert (job.state.name, job.partition) == ("RUNNING", "debug")


@pytest.mark.parametrize(
    ("limit", "is_taken"), [({"min_tres_pj": {NODE: 2}}, True), ({"max_tres_pj": {NODE: 1}}, False)]
)
def test_deny_on_limit_counts_the_nodes_that_follow_from_the_tasks_of_each(limit, is_taken):
    site = Site(LIMITS)
    site.qos("strict", terms.DENY_LIMIT, **limit)
    assert site.submit(3, ntasks_per_node=2, qos="strict") == (1 if is_taken else Refusal.ACCOUNTING_POLICY)


@pytest.mark.parametrize(
    ("limit", "less_mib", "is_taken"), [("max_tres_pj", 1, False), ("max_tres_pj", 0, True), ("min_tres_pj", 0, True)]
)
def test_deny_on_limit_counts_all_memory_of_a_node_for_a_job_that_asks_for_that(limit, less_mib, is_taken):
    site = Site(LIMITS)
    site.qos("strict", terms.DENY_LIMIT, **{limit: {MEMORY: site.cluster.nodes["n1"].job_memory_mib - less_mib}})
    job = site.submit(1, memory_per_cpu_mib=None, memory_per_node_mib=0, qos="strict")
    assert job == (1 if is_taken else Refusal.ACCOUNTING_POLICY)


@pytest.mark.parametrize(
    ("limit", "reason"),
    [({"grp_tres": {CPU: 3}}, "QOSGrpCpuLimit"), ({"max_tres_pj": {CPU: 3}}, "QOSMaxCpuPerJobLimit"),
     ({"max_tres_mins_pj": {CPU: 39}}, "QOSMaxCpuMinutesPerJobLimit"), ({"max_tres_pu": {CPU: 4}}, None),
     ({"max_tres_pn": {CPU: 2}}, None), ({"max_wall_pj": 10}, None)],
)  # fmt: skip
def test_deny_on_limit_counts_the_parts_of_a_job_together(limit, reason):
    site = Site(LIMITS)
    site.qos("strict", terms.DENY_LIMIT, **limit)
    part = c.SubmitJob(spec_of(2, qos="strict"), now_s=site.now_s)
    refusal = acceptance.check(site.cluster, part.with_(followers=(part,)))
    assert (refusal and refusal.text) == reason


def test_a_relative_limit_on_licenses_is_a_part_of_those_that_there_are():
    site = Site(LIMITS, "Licenses=lic:70")
    site.rows(Tres("license/lic", 1001))
    site.qos("tenth", terms.RELATIVE, max_tres_pu={1001: 10})
    jobs = [site.run(qos="tenth", licenses=f"lic:{count}") for count in (7, 1)]
    assert site.states(*jobs) == "RUNNING PENDING"


def test_a_relative_limit_on_billing_is_a_part_of_what_its_partition_costs():
    site = Site(
        LIMITS, "Licenses=lic:10", "PartitionName=dear Nodes=ALL QOS=half TRESBillingWeights=CPU=10,License/lic=2"
    )
    site.qos("half", terms.RELATIVE, max_tres_pj={BILLING: 50})
    assert site.states(site.run(4, partition="dear"), site.run(3, partition="dear")) == "PENDING RUNNING"
