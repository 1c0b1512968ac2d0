"""Tests of importing slurmctld's jobs, nodes and partitions, and of the notes on anything skipped."""

import pytest
from msgspec.structs import replace

from flurm.accounting.events import full_state_events
from flurm.bridge.context import Context
from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.nodes import NodeLoad, node_info
from flurm.bridge.nodes import reports as node_reports
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.effects import LaunchBatch, Rejected, TerminateJob
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.enums import JobState, NodeFlag, PartitionState, Reason, Refusal
from flurm.core.records.jobs import HIGHEST_PRIORITY
from flurm.core.records.nodes import NodeFacts
from flurm.core.recovery import outstanding_effects
from flurm.migrate.convert.cluster import login_environment
from protocol.constants import NICE_OFFSET, NO_VAL, JobReason
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import JobFlag as BitFlag
from protocol.messages import AllocationComplete, NodeInfo, ReservationInfo
from tests.support.bridge import import_builders, recorded
from tests.support.bridge.import_builders import NOW_S, make_step_info, pending_job_info, run_import, running_job_info
from tests.support.bridge.recorded_jobs import CASES, UNTRACKED_FIELDS


@pytest.mark.parametrize(("release", "version", "moment"), CASES)
def test_imported_job_info_matches_slurmctld(release, version, moment):
    jobs = recorded.load_reply(release, moment, "jobs2", version).record.jobs
    imported = run_import(jobs, **import_builders.recorded_responses(release, moment, version))
    mismatches = {}
    for expected in jobs:
        actual = job_info(imported.cluster, imported.cluster.jobs[expected.job_id], version, 2, {1001: "alice"}.get)
        ignored = UNTRACKED_FIELDS.get(expected.name, set()) | {"job_resrcs"}
        if diff := recorded.diff_fields(recorded.round_trip_record(actual, version), expected, *ignored):
            mismatches[expected.job_id, expected.name] = diff
    assert not mismatches, mismatches
    assert imported.skipped == ()


@pytest.mark.parametrize(("release", "version", "moment"), CASES)
def test_imported_node_info_matches_slurmctld(release, version, moment):
    responses = import_builders.recorded_responses(release, moment, version)
    jobs = recorded.load_reply(release, moment, "jobs2", version).record.jobs
    imported = run_import(jobs, **responses)
    mismatches = {}
    for expected in responses["nodes"]:
        actual = node_info(imported.cluster.nodes[expected.name], NodeLoad(expected.cpu_load, expected.free_mem))
        expected.node_state &= ~NodeFlag.PLANNED
        if diff := recorded.diff_fields(
            recorded.round_trip_record(actual, version), expected, "ext_sensors", "last_busy"
        ):
            mismatches[expected.name] = diff
    assert not mismatches, mismatches
    assert all("partition" not in note for note in imported.runtime_changes)


def test_job_ids_and_priorities_continue_after_import():
    cluster = run_import(
        [pending_job_info(70000, priority=HIGHEST_PRIORITY - 7), pending_job_info(70001, priority=5)]
    ).cluster
    assert (cluster.next_job_id, cluster.next_priority) == (70100, HIGHEST_PRIORITY - 8)
    spec = cluster.jobs[70000].spec
    cluster = apply(cluster, c.SubmitJob(now_s=NOW_S, spec=spec)).cluster
    assert cluster.jobs[70100].priority == HIGHEST_PRIORITY - 8
    assert run_import([pending_job_info(70000)], next_job_id=0).cluster.next_job_id == 70001


def test_imported_state_survives_snapshot():
    cluster = run_import(
        [pending_job_info(70000), running_job_info(70001)],
        **import_builders.recorded_responses("22.05", "mixed", 0x2600),
    ).cluster
    assert snapshot.load(snapshot.dump(cluster)) == cluster


def test_running_job_keeps_allocation_and_is_not_relaunched():
    cluster = run_import([running_job_info(70000)]).cluster
    node = cluster.nodes["n1"]
    assert (node.used_cores, node.used.cpus, node.used.memory_mib, node.jobs) == (1, 1, 100, (70000,))
    assert outstanding_effects(cluster) == ()


def test_configuring_job_is_launched():
    cluster = run_import([running_job_info(70000, job_state=0x4001)]).cluster
    assert outstanding_effects(cluster) == (LaunchBatch(70000),)


def test_a_running_job_ends_with_its_exit_status_and_frees_its_node():
    cluster = run_import([running_job_info(70000)]).cluster
    ended = apply(cluster, c.BatchEnded(now_s=NOW_S, job_id=70000, node="n1", exit_status=3 << 8)).cluster
    assert (ended.jobs[70000].state, ended.jobs[70000].exit_status) == (JobState.FAILED, 3 << 8)
    clean = apply(ended, c.EpilogDone(now_s=NOW_S, job_id=70000, node="n1")).cluster
    assert clean.nodes["n1"].used.cpus == 0


def test_time_limit_counts_from_original_start():
    cluster = run_import([running_job_info(70000, time_limit=1, end_time=NOW_S + 20)]).cluster
    assert find_due_work(cluster, NOW_S + 19).timed_out == ()
    assert find_due_work(cluster, NOW_S + 20).timed_out == (70000,)


def test_job_missing_on_node_is_requeued_or_fails_per_requeue_flag():
    cluster = run_import([running_job_info(70000, requeue=0), running_job_info(70001)]).cluster
    registration = c.RegisterNode(
        now_s=NOW_S + 60, name="n1", facts=NodeFacts(cpus=2, real_memory_mib=1000), since_s=NOW_S, startup=True
    )
    cluster = apply(cluster, registration).cluster
    assert cluster.jobs[70000].state is JobState.NODE_FAIL
    assert (cluster.jobs[70001].state, cluster.jobs[70001].restarts) == (JobState.PENDING, 1)


def test_allocation_without_script_survives_node_registration():
    imported = run_import([running_job_info(70000, batch_flag=0)])
    assert [note.about for note in imported.differences] == ["job 70000"]
    registration = c.RegisterNode(
        now_s=NOW_S + 60, name="n1", facts=NodeFacts(cpus=2, real_memory_mib=1000), since_s=NOW_S, startup=True
    )
    assert apply(imported.cluster, registration).cluster.jobs[70000].state is JobState.RUNNING


def test_pending_allocation_is_skipped():
    imported = run_import([pending_job_info(70000, batch_flag=0)])
    assert (len(imported.cluster.jobs), [note.about for note in imported.skipped]) == (0, ["job 70000"])


def test_array_keeps_its_submitted_task_range():
    script = b"#!/bin/sh\n#SBATCH -J x --array=1-9:2%2\n"
    jobs = [
        pending_job_info(70000, array_job_id=70000, array_task_str="0x2A0", array_max_tasks=2),
        running_job_info(70001, array_job_id=70000, array_task_id=3),
    ]
    pending_tasks, task = run_import(jobs, scripts={70000: script}).cluster.jobs.values()
    assert (
        pending_tasks.array.waiting,
        pending_tasks.array.count,
        pending_tasks.array.lowest,
        pending_tasks.array.highest,
    ) == (0x2A0, 5, 1, 9)
    assert (task.array.task_id, task.array.count, task.array.step) == (3, 5, 2)
    (pending_tasks, _) = run_import(jobs).cluster.jobs.values()
    assert (pending_tasks.array.count, pending_tasks.array.lowest, pending_tasks.array.highest) == (4, 3, 9)


@pytest.mark.parametrize(
    ("reason", "kind"), [(JobReason.HELD, "admin"), (JobReason.HELD_USER, "user"), (JobReason.NO_REASON, "user")]
)
def test_hold_keeps_user_or_admin_type(reason, kind):
    assert run_import([pending_job_info(70000, priority=0, state_reason=int(reason))]).cluster.jobs[70000].hold == kind


def test_begin_time_is_preserved():
    later = NOW_S + 3600
    cluster = run_import([pending_job_info(70000, eligible_time=later, start_time=later)]).cluster
    assert cluster.jobs[70000].spec.begin_s == later
    assert cluster.jobs[70000].reason is Reason.BEGIN_TIME


def test_dependencies_are_still_evaluated():
    jobs = [
        running_job_info(70000),
        pending_job_info(70001, dependency="afterok:70000(unfulfilled)", nice=NICE_OFFSET + 3),
    ]
    cluster = run_import(jobs).cluster
    assert (cluster.jobs[70001].reason, cluster.jobs[70001].spec.nice) == (Reason.DEPENDENCY, 3)
    for command in (
        c.BatchEnded(now_s=NOW_S, job_id=70000, node="n1", exit_status=0),
        c.EpilogDone(now_s=NOW_S, job_id=70000, node="n1"),
    ):
        cluster = apply(cluster, command).cluster
    assert cluster.jobs[70001].dependencies == ()


@pytest.mark.parametrize("text", ["afterok:6(unfulfilled)", "expand:6(unfulfilled)"])
def test_job_with_unknown_dependency_is_held(text):
    imported = run_import([pending_job_info(70000, dependency=text)])
    job = imported.cluster.jobs[70000]
    assert (job.priority, job.hold, job.reason) == (0, "admin", Reason.HELD_ADMIN)
    assert "held" in imported.differences[0].text


def test_foreign_group_is_noted_and_pending_job_is_held():
    imported = run_import(
        [pending_job_info(70000, group_id=42), running_job_info(70001, group_id=42), pending_job_info(70002)]
    )
    pending_job, running_job, other_job = (imported.cluster.jobs[job_id] for job_id in (70000, 70001, 70002))
    assert (pending_job.hold, pending_job.spec.group_id, running_job.state, other_job.hold) == (
        "admin",
        42,
        JobState.RUNNING,
        None,
    )
    assert [note.about for note in imported.differences] == ["job 70000", "job 70001"]
    assert all("not in the group" in note.text for note in imported.differences)


def test_reservations_are_imported_and_job_with_missing_reservation_is_held():
    jobs = [pending_job_info(70000, resv_name="maint"), pending_job_info(70001, resv_name="gone")]
    cluster = run_import(jobs, reservations=(ReservationInfo(name="maint", node_list="n1", users="root"),)).cluster
    assert [cluster.jobs[job_id].hold for job_id in (70000, 70001)] == [None, "admin"]
    assert cluster.reservations["maint"].nodes == ("n1",)


def test_suspended_job_stays_suspended_without_cores():
    cluster = run_import([running_job_info(70000, job_state=2, priority=0)]).cluster
    assert cluster.jobs[70000].suspension.is_manual and not cluster.nodes["n1"].used_cores
    assert cluster.next_priority == run_import().cluster.next_priority


@pytest.mark.parametrize(
    "fields",
    [
        {"het_job_id": 70000, "het_job_id_set": "70000-70001"},
        {"partition": "nowhere"},
        {"job_state": 0x80000},
        {"job_state": 1, "nodes": "n9", "batch_host": "n9"},
    ],
)
def test_job_that_cannot_be_imported_is_noted(fields):
    imported = run_import([pending_job_info(70000, **fields)])
    assert (len(imported.cluster.jobs), [note.about for note in imported.skipped]) == (0, ["job 70000"])


def test_missing_script_skips_pending_job_and_disables_requeue():
    imported = run_import([pending_job_info(70000), running_job_info(70001)], scripts={})
    assert [note.about for note in imported.skipped] == ["job 70000"]
    assert not imported.cluster.jobs[70001].spec.requeue


def test_missing_environment_falls_back_to_login_environment():
    imported = run_import([pending_job_info(70000)], environments={})
    job = imported.cluster.jobs[70000]
    assert b"\0".join(login_environment(job)) == imported.blobs[job.script.environment_digest]
    assert b"SLURM_GET_USER_ENV=1" in login_environment(job)
    assert "environment" in imported.differences[0].text


def test_lost_scrontab_recurrence_is_noted():
    (note,) = run_import([running_job_info(70000, bitflags=int(BitFlag.CRON_JOB))]).differences
    assert "scrontab" in note.text


def test_step_ids_continue_after_import():
    steps = (
        make_step_info(70000, 0),
        make_step_info(70000, 3),
        make_step_info(70000, 0xFFFFFFFB),
        make_step_info(70002, 1),
    )
    imported = run_import([running_job_info(70000), running_job_info(70001)], steps=steps)
    assert {job_id: job_steps.next_id for job_id, job_steps in imported.cluster.steps.items()} == {70000: 4}


def test_imported_step_keeps_its_ports():
    step = replace(make_step_info(70000, 0), resv_ports="100-102,109")
    cluster = run_import([running_job_info(70000)], steps=(step,)).cluster
    assert cluster.steps[70000].running[0].ports == (100, 101, 102, 109)


def test_resized_job_continues_in_its_latest_accounting_record():
    before, after = (replace(make_step_info(70000, n), start_time=NOW_S - ago_s) for n, ago_s in enumerate((9, 3)))
    cluster = run_import([running_job_info(70000, resize_time=NOW_S - 5)], steps=(before, after)).cluster
    assert [
        record.submit_time for msg_type, record in full_state_events(cluster, NOW_S) if msg_type == Dbd.DBD_JOB_START
    ] == [NOW_S - 5]
    assert [record.queued_s for record in cluster.steps[70000].running] == [0, NOW_S - 5]


def test_drained_node_keeps_state_and_reason():
    node = NodeInfo(name="n2", node_state=2 | 0x200 | 0x8000, reason="bad disk", reason_uid=7, reason_time=5, weight=1,
                    features="fast,new", features_act="fast")  # fmt: skip
    imported = run_import(nodes=(node,))
    imported_node = imported.cluster.nodes["n2"]
    assert (imported_node.flags, imported_node.reason, imported_node.reason_uid, imported_node.reason_s) == (
        NodeFlag.DRAIN,
        "bad disk",
        7,
        5,
    )
    assert (imported_node.features, imported_node.active_features) == (("fast", "new"), ("fast",))
    assert "bad disk" in imported.runtime_changes[0]
    assert not any(subject == "node n2" for subject, _ in imported.differences)  # The reservation sets MAINT.


def test_dynamic_node_survives_import_and_reconfigure():
    node = NodeInfo(name="d1", node_state=2 | 0x4000000, cpus=4, boards=1, sockets=1, cores=4, threads=1, port=17009,
                    real_memory=500, node_addr="10.0.0.9", weight=1)  # fmt: skip
    cluster = run_import([running_job_info(70000, "d1")], nodes=(node,)).cluster
    assert cluster.nodes["d1"].jobs == (70000,)
    reconfigured = apply(cluster, import_builders.make_configure_command(import_builders.make_idle_cluster())).cluster
    assert (reconfigured.nodes["d1"].address, reconfigured.jobs[70000].state) == ("10.0.0.9", JobState.RUNNING)


def test_runtime_partition_changes_are_preserved():
    debug, long, *_ = import_builders.recorded_responses("22.05", "idle", 0x2600)["partitions"]
    debug.max_time, debug.state_up, long.name = 5, 1, "made"
    imported = run_import(partitions=(debug, long))
    debug, created = imported.cluster.partitions["debug"], imported.cluster.partitions["made"]
    assert (debug.max_time_min, debug.state, debug.default_time_min) == (5, PartitionState.DOWN, 10)
    assert (created.node_mask, created.max_time_min) == (0b1100, 0xFFFFFFFF)
    assert imported.runtime_changes == (
        "partition debug: max_time_min, state changed at run time",
        "partition made: all settings changed at run time",
    )
    assert "partition long" in [note.about for note in imported.differences]


def test_job_id_is_read_from_step_id_in_newest_releases():
    info = running_job_info(0, array_task_id=NO_VAL)
    info.step_id = make_step_info(70000, NO_VAL).step_id
    assert list(run_import([info], version=0x2D00).cluster.jobs) == [70000]


def test_script_arguments_come_from_submit_line_or_command():
    line = "sbatch -p debug ./job.sh one 'two three'"
    job = pending_job_info(70000, command="/mnt/alice/job.sh", submit_line=line)
    assert run_import([job], version=0x2D00).cluster.jobs[70000].script.argv == (
        "/mnt/alice/job.sh",
        "one",
        "two three",
    )
    job = pending_job_info(70000, command="/mnt/alice/job.sh one two")
    assert run_import([job]).cluster.jobs[70000].script.argv == ("/mnt/alice/job.sh", "one", "two")


def test_salloc_can_complete_only_its_own_allocation():
    cluster = run_import([running_job_info(70000, batch_flag=0), running_job_info(70001)]).cluster

    def complete_allocation(job_id, uid):
        record = AllocationComplete(job_id=job_id, job_rc=2 << 8)
        return node_reports.allocation_complete(record, Context(cluster, 0x2600, uid, uid, NOW_S))

    assert complete_allocation(70000, 1002) == Rejected(Refusal.USER_ID_MISSING)
    assert complete_allocation(70001, 1001) == Rejected(Refusal.NOT_SUPPORTED)
    ended = apply(cluster, complete_allocation(70000, 1001).command).cluster.jobs[70000]
    assert (ended.state, ended.exit_status) == (JobState.FAILED, 2 << 8)


@pytest.mark.parametrize(("version", "script", "held"), [
    (0x2A00, b"#!/bin/sh\n./run $1\n", True),
    (0x2A00, b"#!/bin/sh\n./run ${@}\n", True),
    (0x2A00, b"#!/bin/sh\n./run $HOME ${X1}\n", False),
    (0x2600, b"#!/bin/sh\n./run $1\n", False),
])  # fmt: skip
def test_job_is_held_if_script_needs_unknown_arguments(version, script, held):
    imported = run_import(
        [pending_job_info(70000, command="/mnt/alice/job.sh")], version=version, scripts={70000: script}
    )
    assert (imported.cluster.jobs[70000].hold == "admin") is held
    assert ("arguments" in "".join(map(str, imported.differences))) is held


@pytest.mark.parametrize(("line", "mode"), [
    (b"#SBATCH --open-mode=append", 1), (b"#SBATCH -J x --open-mode truncate", 2), (b"# --open-mode=append", 0),
])  # fmt: skip
def test_open_mode_is_read_from_sbatch_directives(line, mode):
    script = b"#!/bin/sh\n" + line + b"\ntrue\n"
    assert run_import([pending_job_info(70000)], scripts={70000: script}).cluster.jobs[70000].spec.open_mode == mode


def test_completing_job_is_terminated_on_remaining_nodes():
    job = running_job_info(70000, "n[1-2]", job_state=0x8003, batch_host="n1", nodes="n2")
    cluster = run_import([job]).cluster
    assert outstanding_effects(cluster) == (TerminateJob(70000, ("n2",)),)
    clean = apply(cluster, c.EpilogDone(now_s=NOW_S, job_id=70000, node="n2")).cluster
    assert (clean.jobs[70000].state, clean.jobs[70000].flags) == (JobState.COMPLETED, 0)
    assert all(not node.jobs for node in clean.nodes.values())
