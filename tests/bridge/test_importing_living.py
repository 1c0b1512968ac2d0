"""What an import makes of the odd things in a queue. tests/slurm/test_import_living.py has them under real Slurm."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.bridge.importing import states
from flurm.bridge.importing.answers import Answers
from flurm.bridge.importing.cluster import cluster_of
from flurm.bridge.importing.terms import with_one_qos
from flurm.bridge.shown.nodes import node_info
from flurm.bridge.shown.partitions import partition_info
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs import warning
from flurm.core.places.wanted import tasks_follow_nodes
from flurm.core.policy.tres import WALL
from flurm.core.policy.usage import raw_usage
from flurm.core.records.enums import JobState, NodeFlag, Reason
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import BILLING, CPU
from protocol import messages as wire
from protocol.constants import NO_VAL, WARN_SENT, JobFlag, JobReason, JobStateFlag, PartitionFlag
from protocol.messages.stepmgr import AcctPolicyLimit
from protocol.wire import Bits
from tests.bridge import importing
from tests.bridge.importing import NOW_S, running, step, taken, waiting
from tests.bridge.test_importing_saved import JOBS

HET = {"het_job_id": 70000, "het_job_id_set": "70000-70001"}
CORRESPONDING = {"array_job_id": 70010, "dependency": "aftercorr:70000_*(unfulfilled)"}


def kept(details=None, **fields):
    """What `job_state` has of job 70000."""
    own = replace(JOBS[70000].job_details, details_submit_time=NOW_S - 100, **details or {})
    return {70000: replace(JOBS[70000], job_details=own, **fields)}


def test_the_parts_of_a_heterogeneous_job_end_with_its_script():
    cluster = taken([running(70000, **HET), running(70001, "n2", **HET)]).cluster
    assert [job.launch for job in cluster.parts_of(cluster.jobs[70000])] == ["sent", None]
    cluster = apply(cluster, c.BatchEnded(now_s=NOW_S, job_id=70000, node="n1", exit_status=0)).cluster
    assert cluster.jobs[70001].state is JobState.COMPLETED


def test_one_that_waits_comes_whole_or_not_at_all():
    whole = taken([waiting(70000, **HET), waiting(70001, **HET)])
    assert (whole.left, whole.cluster.jobs[70001].parts) == ((), (70000, 70001))
    broken = taken([waiting(70000, **HET), waiting(70001, partition="nowhere", **HET)])
    assert (len(broken.cluster.jobs), len(broken.left)) == (0, 2)


def test_steps_are_counted_on_though_none_runs():
    assert taken([running(70000)], saved=kept(next_step_id=7)).cluster.steps[70000].next_id == 7


def test_a_step_that_runs_ends_with_its_exit_status():
    cluster = taken([running(70000)], steps=(step(70000, 2),)).cluster
    cluster = apply(
        cluster, c.StepEnded(now_s=NOW_S, job_id=70000, step_id=2, first=0, last=0, exit_status=768)
    ).cluster
    assert (cluster.steps[70000].running, cluster.jobs[70000].derived_exit_status) == ((), 768)


@pytest.mark.parametrize("job", [running, waiting])
def test_salloc_is_heard_where_it_listens(job):
    where = kept(resp_host="10.0.0.7", alloc_resp_port=4000, other_port=4001)
    imported = taken([job(70000, batch_flag=0)], saved=where)
    there = imported.cluster.jobs[70000]
    assert (there.is_awaited, there.spec.response_host, there.spec.notice_port) == (True, "10.0.0.7", 4001)
    assert (imported.left, [note for note in imported.differs if note.about == "job 70000"]) == ((), [])


def test_a_priority_that_was_set_stays():
    assert taken([waiting(70000)], saved=kept(direct_set_prio=1)).cluster.jobs[70000].has_fixed_priority


@pytest.mark.parametrize(("accrues_s", "since_s"), [(0, NOW_S), (NOW_S - 50, NOW_S - 50)])
def test_a_job_is_as_old_as_it_was(accrues_s, since_s):
    assert taken([waiting(70000, eligible_time=0, accrue_time=accrues_s)]).cluster.jobs[70000].ageless_s == since_s


def test_memory_by_the_gpu_has_no_default_beside_it():
    assert taken([waiting(70000, mem_per_tres="gres/gpu:200")]).cluster.jobs[70000].spec.memory_per_cpu_mib is None


def test_each_task_waits_for_its_own_counterpart_though_another_has_failed():
    array = [running(70000, array_job_id=70000, array_task_id=2)]
    array.append(running(70001, job_state=5, array_job_id=70000, array_task_id=1))
    cluster = taken([*array, waiting(70010, array_task_id=2, **CORRESPONDING)]).cluster
    assert cluster.jobs[70010].reason is Reason.DEPENDENCY


@pytest.mark.parametrize(
    ("worst", "dependent", "reason"),
    [
        (0, {"dependency": "afterok:70000_*(unfulfilled)"}, Reason.DEPENDENCY),
        (256, {"dependency": "afterok:70000_*(unfulfilled)"}, Reason.DEPENDENCY_NEVER_SATISFIED),
        (256, CORRESPONDING | {"array_task_id": 2}, Reason.DEPENDENCY),
        (
            0,
            CORRESPONDING | {"array_task_id": 1, "dependency": "aftercorr:70000_*(failed)"},
            Reason.DEPENDENCY_NEVER_SATISFIED,
        ),
        (0, {"dependency": "afterok:6(failed)"}, Reason.DEPENDENCY_NEVER_SATISFIED),
    ],
)
def test_what_has_failed_and_is_forgotten_still_counts(worst, dependent, reason):
    jobs = [running(70000, array_job_id=70000, array_task_id=2), waiting(70010, **dependent)]
    assert taken(jobs, saved=kept(array_recs_max_exit_code=worst)).cluster.jobs[70010].reason is reason


def test_a_job_of_a_crontab_recurs_and_a_disabled_entry_stays_so():
    entry = wire.CronEntry(1, 56, Bits(61, 1), Bits(25, 8), cronspec="0 3 * * *", line_start=1, line_end=2)
    crontabs = {1001: wire.CrontabResponse("text", "3-4")}
    job = waiting(70000, bitflags=int(JobFlag.CRON_JOB))
    cluster = taken([job], saved=kept({"details_crontab_entry": entry}), crontabs=crontabs).cluster
    entries = cluster.crontabs[1001].entries
    assert (cluster.jobs[70000].recurs, entries[70000].hours) == (True, 8)
    assert [each.lines for each in entries.values()] == [(3, 4), (1, 2)]


def test_triggers_keep_their_ids_and_owners():
    def trigger(number, job):
        return wire.Trigger(
            trigger_array_trig_id=number, trigger_array_res_type=1, trigger_array_res_id=job, trigger_array_user_id=7
        )

    cluster = taken([running(70000)], triggers=(trigger(4, "70000"), trigger(9, "6"))).cluster
    assert ({each.id: each.user_id for each in cluster.triggers.values()}, cluster.next_trigger) == ({4: 7}, 10)


def test_usage_goes_on_as_far_as_its_tres_are_known():
    used = wire.DbAssocUsage(usage_raw="90.5", grp_used_wall=30, usage_tres_raw=["60", "20", "10"])
    rows = [wire.DbAssocWithUsage(wire.DbAssocMembers(id=n, user=user), used) for n, user in ((3, None), (5, "alice"))]
    told = wire.AssocMgrInfoResponse(["cpu", "gres/gpu", "license/x"], rows, [], [])
    imported = taken(usage=told, tres_ids={"gres/gpu": 1001})
    assert dict(imported.cluster.usage) == {5: {CPU: 60, 1001: 20, BILLING: 90.5, WALL: 30}}
    assert (imported.cluster.ranking.reckoned_s, imported.differs[-1].about) == (NOW_S, "usage of license/x")


def test_a_created_cloud_node_stays_one():
    state = 2 | NodeFlag.DYNAMIC_NORM | NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    node = wire.NodeInfo(name="d1", node_state=state, cpus=1, boards=1, sockets=1, cores=1, threads=1)
    assert taken(nodes=(node,)).cluster.nodes["d1"].flags & NodeFlag.CLOUD


def test_nodes_in_another_order_are_no_change_of_a_partition():
    debug, *_ = importing.of_recording("22.05", "idle", 0x2600)["partitions"]
    assert taken(partitions=(replace(debug, nodes="n[3-4],n[1-2]"),)).taken == ()


def most_nodes(job, **told) -> int | None:
    return taken([job], **told).cluster.jobs[70000].spec.max_nodes


def test_a_job_that_named_no_number_of_nodes_is_not_spread_over_as_many_as_it_has_tasks():
    flags = int(JobFlag.NTASKS_SET | JobFlag.IMPLICIT_MAX_NODES)
    job = waiting(70000, num_tasks=4, max_nodes=4, bitflags=flags)
    assert (most_nodes(job), most_nodes(job, saved=kept({"details_max_nodes": 4}))) == (None, None)


def test_the_estimate_that_is_told_of_a_held_job_does_not_bound_its_nodes():
    assert most_nodes(waiting(70000, priority=0, max_nodes=1), saved=kept({"details_max_nodes": 0})) is None


def test_a_job_that_runs_on_the_one_node_that_it_asked_for_does_so_when_it_is_requeued():
    assert most_nodes(running(70000, tres_alloc_str="cpu=1,node=1")) == 1
    assert most_nodes(running(70000, tres_alloc_str="cpu=2,node=2")) is None
    assert most_nodes(running(70000, tres_alloc_str="cpu=1,node=1"), saved=kept({"details_max_nodes": 3})) == 3


def test_more_tasks_than_cpus_tell_of_overcommit():
    jobs = [waiting(70000 + n, num_tasks=n, bitflags=int(JobFlag.NTASKS_SET)) for n in (1, 20)]
    assert [taken(jobs).cluster.jobs[job_id].spec.overcommit for job_id in (70001, 70020)] == [False, True]


def test_tasks_that_follow_from_gpus_are_known_to_the_script():
    job = waiting(70000, num_tasks=4, ntasks_per_tres=2, tres_req_str="cpu=4,node=1")
    assert taken([job]).cluster.jobs[70000].spec.num_tasks == 4


def test_what_a_partition_was_given_for_gpus_and_power_saving_comes_along():
    defaults = [wire.JobDefaults(1, 2), wire.JobDefaults(2, 500)]
    site = importing.site()
    told = partition_info(site, site.partitions["debug"])
    told = replace(told, job_defaults_list=defaults, flags=told.flags | PartitionFlag.PDOI)
    found = taken(partitions=(told,)).cluster.partitions["debug"]
    assert (found.cpus_per_gpu, found.memory_per_gpu_mib, found.powers_down_on_idle) == (2, 500, True)


@pytest.mark.parametrize(("written_s", "submit_s"), [(None, NOW_S), (NOW_S - 100, NOW_S), (NOW_S + 1, NOW_S + 1)])
def test_a_job_that_is_being_requeued_leaves_the_record_of_its_run_alone(written_s, submit_s):
    (record,) = kept().values()
    record = replace(record, job_details=replace(record.job_details, details_submit_time=written_s))
    imported = taken([running(70000, job_state=0x8000)], saved={70000: record} if written_s else {})
    assert (imported.cluster.jobs[70000].submit_s, imported.told_in_part) == (submit_s, not written_s)


def test_a_job_is_not_warned_of_its_end_a_second_time():
    def is_due(flags: int) -> bool:
        cluster = taken([running(70000)], saved=kept(warn_signal=10, warn_time=550, warn_flags=flags)).cluster
        return warning.is_due(cluster, cluster.jobs[70000], NOW_S)

    assert (is_due(1), is_due(1 | WARN_SENT)) == (True, False)


def test_a_job_that_runs_has_its_choices_again_when_it_is_requeued():
    known = kept({"details_features": "a", "details_prefer": "big", "features_use": 2}, partition="debug,long,gone")
    job = taken([running(70000, partition="long", features="big")], saved=known).cluster.jobs[70000]
    assert (job.partition, job.spec.partitions) == ("long", ("debug", "long"))
    assert (job.spec.features, job.spec.prefer, job.features) == ("a", "big", "big")


def test_memory_that_was_not_asked_for_follows_the_partition():
    jobs = [waiting(70000), waiting(70001, bitflags=int(JobFlag.MEM_SET)), waiting(70002, pn_min_memory=500)]
    found = taken(jobs).cluster.jobs
    assert [found[job_id].spec.memory_is_default for job_id in sorted(found)] == [True, False, False]


def test_what_an_operator_has_set_beyond_a_limit_stays_exempt_from_it():
    def waivers(**given):
        return taken([waiting(70000)], saved=kept(limit_set=AcctPolicyLimit(**given))).cluster.jobs[70000].spec.waivers

    assert waivers(time=1, tres=[1, 0]) == ()
    assert waivers(time=0xFFFF, tres=[0, 0xFFFF, 0]) == ("time", "mem")
    assert waivers(qos=0xFFFF, tres=[0xFFFF]) == ("cpu", "qos")


@pytest.mark.parametrize(("job", "partition", "limit", "set_by", "then"), [
    (waiting, "long", NO_VAL, 0, (None, True)),
    (waiting, "long", 10, 1, (10, True)),
    (running, "long", 10, 1, (None, True)),
    (running, "long", 10, 0, (10, False)),
    (waiting, "debug", 10, 1, (10, False)),
])  # fmt: skip
def test_a_job_that_has_named_no_time_goes_on_following_its_limits(job, partition, limit, set_by, then):
    known = kept(time_limit=limit, limit_set=AcctPolicyLimit(time=set_by))
    spec = taken([job(70000, partition=partition)], saved=known).cluster.jobs[70000].spec
    assert (spec.time_limit_min, spec.takes_max_time) == then


def test_a_job_with_a_list_of_qos_waits_in_the_best_of_them():
    def row(name, priority):
        return SimpleNamespace(qos=SimpleNamespace(name=name, priority=priority))

    job = Job(1, JobSpec(qos="low,high,gone"))
    assert with_one_qos(job, [row("low", 1), row("high", 5), row("other", 9)]).spec.qos == "high"
    imported = taken([waiting(70000, qos="low,high")])
    assert (imported.cluster.jobs[70000].spec.qos, len(imported.differs)) == ("low", 1)


@pytest.mark.parametrize(("told", "tasks"), [
    ({"ntasks_per_node": 3, "tres_req_str": "cpu=6,node=2", "num_nodes": 2}, 6),
    ({"num_tasks": 4, "tres_req_str": "cpu=4,node=1"}, 4),
    ({"num_tasks": 2, "tres_req_str": "cpu=2,node=2", "num_nodes": 2}, None),
])  # fmt: skip
def test_tasks_are_counted_that_were_not_given_with_n(told, tasks):
    assert taken([waiting(70000, **told)]).cluster.jobs[70000].spec.num_tasks == tasks


def test_a_number_of_tasks_that_was_given_does_not_grow_with_the_nodes():
    job = waiting(70000, bitflags=int(JobFlag.NTASKS_SET), num_tasks=2, ntasks_per_node=2, max_nodes=2)
    assert not tasks_follow_nodes(taken([job]).cluster.jobs[70000].spec)


def test_a_job_that_runs_keeps_its_list_of_node_counts():
    known = kept({"details_job_size_bitmap": Bits(4, 0b1010)})
    assert taken([running(70000)], saved=known).cluster.jobs[70000].spec.node_counts == (1, 3)


@pytest.mark.parametrize(("flags", "then"), [(JobFlag.MAGNETIC, None), (0, "course")])
def test_a_job_that_a_reservation_has_drawn_in_leaves_it_when_it_is_requeued(flags, then):
    cluster = taken([running(70000, resv_name="course", bitflags=int(flags))]).cluster
    job = cluster.jobs[70000]
    assert (None if job.is_drawn else job.spec.reservation) == then


def test_a_job_that_a_signal_has_stopped_is_shown_so():
    assert taken([running(70000, job_state=1 | int(JobStateFlag.STOPPED))]).cluster.jobs[70000].pause.by_signal


def test_a_suspended_job_that_its_node_has_forgotten_is_requeued():
    cluster = taken([running(70000, job_state=int(JobState.SUSPENDED))]).cluster
    facts = NodeFacts(cpus=64, real_memory_mib=1 << 20)
    cluster = apply(cluster, c.RegisterNode(now_s=NOW_S, name="n1", facts=facts, since_s=NOW_S, startup=True)).cluster
    assert cluster.jobs[70000].state is JobState.PENDING


@pytest.mark.parametrize(("gres", "flags", "then"), [
    ("gpu:a100:2(S:0),scratch:1K", 0, "gpu:2,scratch:1024"),
    ("gpu:2,scratch:50", 0, "gpu:2,scratch:50"),
    ("gpu:1,scratch:1K", NodeFlag.INVALID_REG, "gpu:2,scratch:1024"),
])  # fmt: skip
def test_amounts_that_an_administrator_has_changed_on_a_node_come_along(gres, flags, then):
    site = importing.site()
    node = site.nodes["n1"].with_(gres="gpu:2,scratch:1024")
    told = replace(node_info(node.with_(flags=NodeFlag(flags)), None), gres=gres)
    assert states.node_of(told, node, site).gres == then


def test_a_partition_that_was_given_a_node_set_takes_in_nodes_that_join_with_its_feature():
    site = importing.site()
    told = replace(partition_info(site, site.partitions["long"]), nodesets="bigs,rack")
    answers = Answers(0x2D00, NOW_S, "testc", "26.05.5", 1, partitions=(told,))
    imported = cluster_of(answers, importing.configured(site), {}.get, {"bigs": "big", "rack": None})
    assert imported.cluster.partitions["long"].dynamic_features == ("big",)


@pytest.mark.parametrize(("defers", "launch"), [(True, "wanted"), (False, "sent")])
def test_a_script_that_slurmctld_kept_back_for_a_prolog_is_sent(defers, launch):
    found = taken([running(70000, state_reason=int(JobReason.PROLOG)), running(70001, "n2")], defers_scripts=defers)
    assert [found.cluster.jobs[job_id].launch for job_id in (70000, 70001)] == [launch, "sent"]
    assert [note.about for note in found.differs] == ["job 70000"]


def test_a_budget_is_not_charged_the_fraction_that_only_fair_shares_count():
    used = wire.DbAssocUsage(usage_raw="175", usage_tres_raw=["100"])
    rows = [wire.DbAssocWithUsage(wire.DbAssocMembers(id=5, user="alice"), used)]
    bill = taken(usage=wire.AssocMgrInfoResponse(["billing"], rows, [], [])).cluster.usage[5]
    assert (bill[BILLING], raw_usage(bill)) == (100, 175)
