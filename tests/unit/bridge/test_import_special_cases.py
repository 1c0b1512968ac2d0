"""Tests of importing the special cases of a live queue.

`tests.compat.slurm.test_import_busy_cluster` covers them with real Slurm.
"""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.bridge.info.nodes import node_info
from flurm.bridge.info.partitions import partition_info
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs import warning_signal
from flurm.core.policy.tres import WALL
from flurm.core.policy.usage import raw_usage
from flurm.core.records.enums import JobState, NodeFlag, Reason
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import BILLING, CPU
from flurm.core.select.request import tasks_scale_with_nodes
from flurm.migrate.convert import nodes_partitions
from flurm.migrate.convert.cluster import convert_cluster
from flurm.migrate.convert.limits import with_qos_choices
from flurm.migrate.convert.snapshot import SlurmSnapshot
from protocol import messages as wire
from protocol.constants import NO_VAL, WARN_SENT, JobFlag, JobReason, JobStateFlag, PartitionFlag
from protocol.messages.stepmgr import AcctPolicyLimit
from protocol.wire import Bits
from tests.support.bridge import import_builders
from tests.support.bridge.import_builders import NOW_S, make_step_info, pending_job_info, run_import, running_job_info
from tests.support.bridge.saved_jobs import make_saved_jobs

HET = {"het_job_id": 70000, "het_job_id_set": "70000-70001"}
AFTERCORR = {"array_job_id": 70010, "dependency": "aftercorr:70000_*(unfulfilled)"}


def test_hetjob_components_end_with_batch_script():
    cluster = run_import([running_job_info(70000, **HET), running_job_info(70001, "n2", **HET)]).cluster
    assert [job.launch for job in cluster.components_of(cluster.jobs[70000])] == ["sent", None]
    cluster = apply(cluster, c.BatchEnded(now_s=NOW_S, job_id=70000, node="n1", exit_status=0)).cluster
    assert cluster.jobs[70001].state is JobState.COMPLETED


def test_pending_hetjob_is_imported_completely_or_not_at_all():
    whole = run_import([pending_job_info(70000, **HET), pending_job_info(70001, **HET)])
    assert (whole.skipped, whole.cluster.jobs[70001].het_components) == ((), (70000, 70001))
    broken = run_import([pending_job_info(70000, **HET), pending_job_info(70001, partition="nowhere", **HET)])
    assert (len(broken.cluster.jobs), len(broken.skipped)) == (0, 2)


def test_next_step_id_is_imported_without_running_steps():
    assert (
        run_import([running_job_info(70000)], saved=make_saved_jobs(next_step_id=7)).cluster.steps[70000].next_id == 7
    )


def test_running_step_ends_with_its_exit_status():
    cluster = run_import([running_job_info(70000)], steps=(make_step_info(70000, 2),)).cluster
    cluster = apply(
        cluster, c.StepEnded(now_s=NOW_S, job_id=70000, step_id=2, first=0, last=0, exit_status=768)
    ).cluster
    assert (cluster.steps[70000].running, cluster.jobs[70000].derived_exit_status) == ((), 768)


@pytest.mark.parametrize("job", [running_job_info, pending_job_info])
def test_salloc_response_address_is_imported(job):
    saved_jobs = make_saved_jobs(resp_host="10.0.0.7", alloc_resp_port=4000, other_port=4001)
    imported = run_import([job(70000, batch_flag=0)], saved=saved_jobs)
    imported_job = imported.cluster.jobs[70000]
    assert (imported_job.is_interactive, imported_job.spec.response_host, imported_job.spec.notice_port) == (
        True,
        "10.0.0.7",
        4001,
    )
    assert (imported.skipped, [note for note in imported.differences if note.about == "job 70000"]) == ((), [])


def test_explicit_priority_stays_fixed():
    assert (
        run_import([pending_job_info(70000)], saved=make_saved_jobs(direct_set_prio=1))
        .cluster.jobs[70000]
        .has_fixed_priority
    )


@pytest.mark.parametrize(("accrue_s", "expected_s"), [(0, NOW_S), (NOW_S - 50, NOW_S - 50)])
def test_accrue_time_is_preserved(accrue_s, expected_s):
    assert (
        run_import([pending_job_info(70000, eligible_time=0, accrue_time=accrue_s)]).cluster.jobs[70000].accrue_s
        == expected_s
    )


def test_mem_per_gpu_suppresses_default_memory():
    assert (
        run_import([pending_job_info(70000, mem_per_tres="gres/gpu:200")]).cluster.jobs[70000].spec.memory_per_cpu_mib
        is None
    )


def test_aftercorr_task_ignores_failure_of_other_task():
    array = [running_job_info(70000, array_job_id=70000, array_task_id=2)]
    array.append(running_job_info(70001, job_state=5, array_job_id=70000, array_task_id=1))
    cluster = run_import([*array, pending_job_info(70010, array_task_id=2, **AFTERCORR)]).cluster
    assert cluster.jobs[70010].reason is Reason.DEPENDENCY


@pytest.mark.parametrize(
    ("max_exit_code", "dependent", "reason"),
    [
        (0, {"dependency": "afterok:70000_*(unfulfilled)"}, Reason.DEPENDENCY),
        (256, {"dependency": "afterok:70000_*(unfulfilled)"}, Reason.DEPENDENCY_NEVER_SATISFIED),
        (256, AFTERCORR | {"array_task_id": 2}, Reason.DEPENDENCY),
        (
            0,
            AFTERCORR | {"array_task_id": 1, "dependency": "aftercorr:70000_*(failed)"},
            Reason.DEPENDENCY_NEVER_SATISFIED,
        ),
        (0, {"dependency": "afterok:6(failed)"}, Reason.DEPENDENCY_NEVER_SATISFIED),
    ],
)
def test_failure_of_purged_job_still_affects_dependencies(max_exit_code, dependent, reason):
    jobs = [running_job_info(70000, array_job_id=70000, array_task_id=2), pending_job_info(70010, **dependent)]
    assert (
        run_import(jobs, saved=make_saved_jobs(array_recs_max_exit_code=max_exit_code)).cluster.jobs[70010].reason
        is reason
    )


def test_cron_job_recurs_and_disabled_entry_is_preserved():
    entry = wire.CronEntry(1, 56, Bits(61, 1), Bits(25, 8), cronspec="0 3 * * *", line_start=1, line_end=2)
    crontabs = {1001: wire.CrontabResponse("text", "3-4")}
    job = pending_job_info(70000, bitflags=int(JobFlag.CRON_JOB))
    cluster = run_import([job], saved=make_saved_jobs({"details_crontab_entry": entry}), crontabs=crontabs).cluster
    entries = cluster.crontabs[1001].entries
    assert (cluster.jobs[70000].is_recurring, entries[70000].hours) == (True, 8)
    assert [cron_entry.lines for cron_entry in entries.values()] == [(3, 4), (1, 2)]


def test_triggers_keep_their_ids_and_owners():
    def make_trigger(trigger_id, job):
        return wire.Trigger(
            trigger_array_trig_id=trigger_id,
            trigger_array_res_type=1,
            trigger_array_res_id=job,
            trigger_array_user_id=7,
        )

    cluster = run_import([running_job_info(70000)], triggers=(make_trigger(4, "70000"), make_trigger(9, "6"))).cluster
    assert ({entry.id: entry.user_id for entry in cluster.triggers.values()}, cluster.next_trigger) == ({4: 7}, 10)


def test_usage_is_imported_for_known_tres():
    used = wire.DbAssocUsage(usage_raw="90.5", grp_used_wall=30, usage_tres_raw=["60", "20", "10"])
    rows = [wire.DbAssocWithUsage(wire.DbAssocMembers(id=n, user=user), used) for n, user in ((3, None), (5, "alice"))]
    response = wire.AssocMgrInfoResponse(["cpu", "gres/gpu", "license/x"], rows, [], [])
    imported = run_import(usage=response, tres_ids={"gres/gpu": 1001})
    assert dict(imported.cluster.usage) == {5: {CPU: 60, 1001: 20, BILLING: 90.5, WALL: 30}}
    assert (imported.cluster.priority_state.calculated_s, imported.differences[-1].about) == (
        NOW_S,
        "usage of license/x",
    )


def test_created_cloud_node_keeps_cloud_flag():
    state = 2 | NodeFlag.DYNAMIC_NORM | NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    node = wire.NodeInfo(name="d1", node_state=state, cpus=1, boards=1, sockets=1, cores=1, threads=1)
    assert run_import(nodes=(node,)).cluster.nodes["d1"].flags & NodeFlag.CLOUD


def test_node_order_does_not_count_as_partition_change():
    debug, *_ = import_builders.recorded_responses("22.05", "idle", 0x2600)["partitions"]
    assert run_import(partitions=(replace(debug, nodes="n[3-4],n[1-2]"),)).runtime_changes == ()


def imported_max_nodes(job, **overrides) -> int | None:
    return run_import([job], **overrides).cluster.jobs[70000].spec.max_nodes


def test_implicit_max_nodes_is_not_imported():
    flags = int(JobFlag.NTASKS_SET | JobFlag.IMPLICIT_MAX_NODES)
    job = pending_job_info(70000, num_tasks=4, max_nodes=4, bitflags=flags)
    assert (imported_max_nodes(job), imported_max_nodes(job, saved=make_saved_jobs({"details_max_nodes": 4}))) == (
        None,
        None,
    )


def test_node_estimate_of_held_job_is_not_imported_as_max_nodes():
    assert (
        imported_max_nodes(
            pending_job_info(70000, priority=0, max_nodes=1), saved=make_saved_jobs({"details_max_nodes": 0})
        )
        is None
    )


def test_running_job_keeps_max_nodes_for_requeue():
    assert imported_max_nodes(running_job_info(70000, tres_alloc_str="cpu=1,node=1")) == 1
    assert imported_max_nodes(running_job_info(70000, tres_alloc_str="cpu=2,node=2")) is None
    assert (
        imported_max_nodes(
            running_job_info(70000, tres_alloc_str="cpu=1,node=1"), saved=make_saved_jobs({"details_max_nodes": 3})
        )
        == 3
    )


def test_more_tasks_than_cpus_imply_overcommit():
    jobs = [pending_job_info(70000 + n, num_tasks=n, bitflags=int(JobFlag.NTASKS_SET)) for n in (1, 20)]
    assert [run_import(jobs).cluster.jobs[job_id].spec.overcommit for job_id in (70001, 70020)] == [False, True]


def test_task_count_from_ntasks_per_gpu_is_imported():
    job = pending_job_info(70000, num_tasks=4, ntasks_per_tres=2, tres_req_str="cpu=4,node=1")
    assert run_import([job]).cluster.jobs[70000].spec.num_tasks == 4


def test_partition_gpu_defaults_and_power_down_on_idle_are_imported():
    defaults = [wire.JobDefaults(1, 2), wire.JobDefaults(2, 500)]
    cluster = import_builders.make_idle_cluster()
    info = partition_info(cluster, cluster.partitions["debug"])
    info = replace(info, job_defaults_list=defaults, flags=info.flags | PartitionFlag.PDOI)
    partition = run_import(partitions=(info,)).cluster.partitions["debug"]
    assert (partition.cpus_per_gpu, partition.memory_per_gpu_mib, partition.powers_down_on_idle) == (2, 500, True)


@pytest.mark.parametrize(("saved_submit_s", "submit_s"), [(None, NOW_S), (NOW_S - 100, NOW_S), (NOW_S + 1, NOW_S + 1)])
def test_job_being_requeued_gets_new_submit_time(saved_submit_s, submit_s):
    (record,) = make_saved_jobs().values()
    record = replace(record, job_details=replace(record.job_details, details_submit_time=saved_submit_s))
    imported = run_import([running_job_info(70000, job_state=0x8000)], saved={70000: record} if saved_submit_s else {})
    assert (imported.cluster.jobs[70000].submit_s, imported.partial_job_count) == (submit_s, not saved_submit_s)


def test_warning_signal_is_not_sent_twice():
    def is_due(flags: int) -> bool:
        cluster = run_import(
            [running_job_info(70000)], saved=make_saved_jobs(warn_signal=10, warn_time=550, warn_flags=flags)
        ).cluster
        return warning_signal.is_due(cluster, cluster.jobs[70000], NOW_S)

    assert (is_due(1), is_due(1 | WARN_SENT)) == (True, False)


def test_running_job_keeps_partition_list_and_prefer_for_requeue():
    saved_jobs = make_saved_jobs(
        {"details_features": "a", "details_prefer": "big", "features_use": 2}, partition="debug,long,gone"
    )
    job = run_import([running_job_info(70000, partition="long", features="big")], saved=saved_jobs).cluster.jobs[70000]
    assert (job.partition, job.spec.partitions) == ("long", ("debug", "long"))
    assert (job.spec.features, job.spec.prefer, job.features) == ("a", "big", "big")


def test_default_memory_is_marked_as_default():
    jobs = [
        pending_job_info(70000),
        pending_job_info(70001, bitflags=int(JobFlag.MEM_SET)),
        pending_job_info(70002, pn_min_memory=500),
    ]
    imported_jobs = run_import(jobs).cluster.jobs
    assert [imported_jobs[job_id].spec.memory_is_default for job_id in sorted(imported_jobs)] == [True, False, False]


def test_operator_limit_overrides_are_imported():
    def imported_overrides(**limits):
        return (
            run_import([pending_job_info(70000)], saved=make_saved_jobs(limit_set=AcctPolicyLimit(**limits)))
            .cluster.jobs[70000]
            .spec.limit_overrides
        )

    assert imported_overrides(time=1, tres=[1, 0]) == ()
    assert imported_overrides(time=0xFFFF, tres=[0, 0xFFFF, 0]) == ("time", "mem")
    assert imported_overrides(qos=0xFFFF, tres=[0xFFFF]) == ("cpu", "qos")


@pytest.mark.parametrize(("job", "partition", "limit", "set_by", "expected"), [
    (pending_job_info, "long", NO_VAL, 0, (None, True)),
    (pending_job_info, "long", 10, 1, (10, True)),
    (running_job_info, "long", 10, 1, (None, True)),
    (running_job_info, "long", 10, 0, (10, False)),
    (pending_job_info, "debug", 10, 1, (10, False)),
])  # fmt: skip
def test_implicit_time_limit_stays_implicit(job, partition, limit, set_by, expected):
    saved_jobs = make_saved_jobs(time_limit=limit, limit_set=AcctPolicyLimit(time=set_by))
    spec = run_import([job(70000, partition=partition)], saved=saved_jobs).cluster.jobs[70000].spec
    assert (spec.time_limit_min, spec.takes_max_time) == expected


def test_job_with_qos_list_gets_highest_priority_qos():
    def make_qos_row(name, priority):
        return SimpleNamespace(qos=SimpleNamespace(name=name, priority=priority))

    job = Job(1, JobSpec(qos="low,high,gone"))
    spec = with_qos_choices(job, [make_qos_row("low", 1), make_qos_row("high", 5), make_qos_row("other", 9)]).spec
    assert (spec.qos, spec.qos_choices) == ("high", ("high", "low", "gone"))
    imported = run_import([pending_job_info(70000, qos="low,high")])
    assert (imported.cluster.jobs[70000].spec.qos_choices, len(imported.differences)) == (("low", "high"), 0)


@pytest.mark.parametrize(("fields", "tasks"), [
    ({"ntasks_per_node": 3, "tres_req_str": "cpu=6,node=2", "num_nodes": 2}, 6),
    ({"num_tasks": 4, "tres_req_str": "cpu=4,node=1"}, 4),
    ({"num_tasks": 2, "tres_req_str": "cpu=2,node=2", "num_nodes": 2}, None),
])  # fmt: skip
def test_task_count_is_inferred_without_ntasks(fields, tasks):
    assert run_import([pending_job_info(70000, **fields)]).cluster.jobs[70000].spec.num_tasks == tasks


def test_explicit_task_count_does_not_grow_with_nodes():
    job = pending_job_info(70000, bitflags=int(JobFlag.NTASKS_SET), num_tasks=2, ntasks_per_node=2, max_nodes=2)
    assert not tasks_scale_with_nodes(run_import([job]).cluster.jobs[70000].spec)


def test_a_job_that_runs_keeps_its_list_of_node_counts():
    saved_jobs = make_saved_jobs({"details_job_size_bitmap": Bits(4, 0b1010)})
    assert run_import([running_job_info(70000)], saved=saved_jobs).cluster.jobs[70000].spec.node_counts == (1, 3)


@pytest.mark.parametrize(("flags", "expected"), [(JobFlag.MAGNETIC, None), (0, "course")])
def test_job_in_magnetic_reservation_leaves_it_on_requeue(flags, expected):
    cluster = run_import([running_job_info(70000, resv_name="course", bitflags=int(flags))]).cluster
    job = cluster.jobs[70000]
    assert (None if job.is_magnetic else job.spec.reservation) == expected


def test_stopped_job_stays_stopped():
    assert (
        run_import([running_job_info(70000, job_state=1 | int(JobStateFlag.STOPPED))])
        .cluster.jobs[70000]
        .suspension.by_signal
    )


def test_suspended_job_missing_on_node_is_requeued():
    cluster = run_import([running_job_info(70000, job_state=int(JobState.SUSPENDED))]).cluster
    facts = NodeFacts(cpus=64, real_memory_mib=1 << 20)
    cluster = apply(cluster, c.RegisterNode(now_s=NOW_S, name="n1", facts=facts, since_s=NOW_S, startup=True)).cluster
    assert cluster.jobs[70000].state is JobState.PENDING


@pytest.mark.parametrize(("gres", "flags", "expected"), [
    ("gpu:a100:2(S:0),scratch:1K", 0, "gpu:2,scratch:1024"),
    ("gpu:2,scratch:50", 0, "gpu:2,scratch:50"),
    ("gpu:1,scratch:1K", NodeFlag.INVALID_REG, "gpu:2,scratch:1024"),
])  # fmt: skip
def test_gres_counts_changed_by_admin_are_imported(gres, flags, expected):
    cluster = import_builders.make_idle_cluster()
    node = cluster.nodes["n1"].with_(gres="gpu:2,scratch:1024")
    info = replace(node_info(node.with_(flags=NodeFlag(flags)), None), gres=gres)
    assert nodes_partitions.convert_node(info, node, cluster).gres == expected


def test_partition_nodeset_admits_dynamic_nodes_with_its_feature():
    cluster = import_builders.make_idle_cluster()
    info = replace(partition_info(cluster, cluster.partitions["long"]), nodesets="bigs,rack")
    responses = SlurmSnapshot(0x2D00, NOW_S, "testc", "26.05.5", 1, partitions=(info,))
    imported = convert_cluster(
        responses, import_builders.make_configure_command(cluster), {}.get, {"bigs": "big", "rack": None}
    )
    assert imported.cluster.partitions["long"].dynamic_features == ("big",)


@pytest.mark.parametrize(("defers", "launch"), [(True, "wanted"), (False, "sent")])
def test_launch_deferred_for_prolog_is_still_sent(defers, launch):
    imported = run_import(
        [running_job_info(70000, state_reason=int(JobReason.PROLOG)), running_job_info(70001, "n2")],
        defers_scripts=defers,
    )
    assert [imported.cluster.jobs[job_id].launch for job_id in (70000, 70001)] == [launch, "sent"]
    assert [note.about for note in imported.differences] == ["job 70000"]


def test_billing_usage_excludes_fraction_counted_only_for_fair_share():
    used = wire.DbAssocUsage(usage_raw="175", usage_tres_raw=["100"])
    rows = [wire.DbAssocWithUsage(wire.DbAssocMembers(id=5, user="alice"), used)]
    usage = run_import(usage=wire.AssocMgrInfoResponse(["billing"], rows, [], [])).cluster.usage[5]
    assert (usage[BILLING], raw_usage(usage)) == (100, 175)
