"""Tests of the history and audit records that state machine commands produce."""

from typing import get_args

import pytest
from msgspec import structs

from flurm.accounting.events import events_for_change
from flurm.accounting.events.audit import ACTIONS
from flurm.accounting.history.listings import get_audit_records
from flurm.bridge.context import Context
from flurm.bridge.shares import share_info
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.change_set import apply_tracked
from flurm.core.effects import JobEnded
from flurm.core.jobs import accounts
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.enums import JobState, PartitionState, Reason, Refusal
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import ENERGY, MEMORY
from flurm.core.records.reservations import ReservationRequest
from flurm.core.records.step_usage import StepUsage, TresUsage
from flurm.core.records.steps import StepSpec, make_step_id
from flurm.core.records.tables import put_node
from flurm.core.records.triggers import Trigger
from flurm.sched.partition_access import admit_queue
from protocol import messages as w
from protocol.constants import NO_VAL, JobReason, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.support.accounting.harness import ANN, BEN, AccountingHarness


def memory_usage(node, memory):
    """Build one node's step usage: one CPU second and the given memory."""
    return StepUsage(1_000_000, 0, (TresUsage(MEMORY, "in", memory, (memory, node, node), (memory, node, node)),))


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_step_usage_is_summed_once_per_node_even_after_job_ends(harness, is_cancelled):
    job = harness.start(user=ANN, min_nodes=2)
    harness.do(c.CreateStep(ANN, job, StepSpec(num_tasks=2, cpus=2, min_nodes=2, max_nodes=2), now_s=1000))
    if is_cancelled:
        harness.kill(job, ANN)
    for node, memory in ((0, 10), (0, 10), (1, 30)):
        harness.cluster = snapshot.load(snapshot.dump(harness.cluster))
        harness.do(c.StepEnded(job, 0, node, node, 0, memory_usage(node, memory), now_s=1005))
    (step,) = harness.sacct()[0].steps
    stats = step.stats
    assert (stats.tres_usage_in_max, stats.tres_usage_in_max_nodeid, stats.tres_usage_in_ave) == ("2=30", "2=1", "2=20")
    assert (step.tot_cpu_sec, step.elapsed) == (2, 5)


@pytest.mark.parametrize(("is_prolog_done", "steps"), [(False, []), (True, [JobState.CANCELLED])])
def test_batch_step_is_recorded_only_after_prolog_slurmctld(harness, is_prolog_done, steps):
    harness.cluster = harness.cluster.with_(
        settings=structs.replace(harness.cluster.settings, prolog_slurmctld=("/p",))
    )
    job = harness.submit(user=ANN, digest="script")
    harness.schedule()
    if is_prolog_done:
        harness.do(c.ProgramDone(now_s=harness.now_s, id=min(harness.cluster.programs), status=0))
    harness.kill(job, ANN)
    assert [step.state for step in harness.sacct()[0].steps or ()] == steps


def test_cancelled_step_records_requesting_uid(harness):
    job = harness.start(user=ANN)
    harness.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    harness.do(c.KillStep(user_id=ANN, job_id=job, step_id=0, signal=9, now_s=1001))
    harness.do(c.StepEnded(job, 0, exit_status=9, now_s=1002))
    assert [(record.state, record.requid) for record in harness.sacct()[0].steps] == [(JobState.CANCELLED, ANN)]


def test_het_step_components_have_separate_records(harness):
    job = harness.start(user=ANN, min_nodes=2)
    harness.do(c.CreateStep(ANN, job, StepSpec(required_nodes="n1"), component=0, now_s=1000))
    harness.do(c.CreateStep(ANN, job, StepSpec(required_nodes="n2"), step_id=0, component=1, now_s=1000))
    harness.do(c.StepEnded(job, make_step_id(0, 1), exit_status=256, now_s=1005))

    def query_components(component):
        (job_record,) = harness.sacct(step_list=[w.SelectedStep(w.StepId(0, job, 0, component), NO_VAL, NO_VAL)])
        return [(step.step_id.step_het_comp, step.nodes, step.exitcode) for step in job_record.steps]

    assert (query_components(NO_VAL), query_components(1)) == ([(0, "n1", 0), (1, "n2", 256)], [(1, "n2", 256)])


def test_step_belongs_to_job_record_of_size_at_step_start(harness):
    job = harness.start(user=ANN, min_nodes=2)
    harness.do(c.CreateStep(ANN, job, StepSpec(overlap=True), now_s=1000))
    harness.now_s += 10
    harness.update(job, ANN, min_nodes=1)
    harness.do(c.CreateStep(ANN, job, StepSpec(overlap=True), now_s=1010))
    for step in (0, 1):
        harness.do(c.StepEnded(job, step, now_s=1015))
    steps = [[(step.step_id.step_id, step.elapsed) for step in record.steps] for record in harness.sacct()]
    assert steps == [[(0, 15)], [(1, 5)]]


@pytest.mark.parametrize(
    ("nodes", "has_ended", "status"), [("n2", False, 9), ("n[1-2]", False, 9), ("n[1-2]", True, 0)]
)
def test_step_that_loses_tasks_with_a_node_is_not_successful(harness, nodes, has_ended, status):
    job, count = harness.start(user=ANN, min_nodes=2, kill_on_node_fail=False), 1 + ("[" in nodes)
    size = dict.fromkeys(("num_tasks", "cpus", "min_nodes", "max_nodes"), count)
    harness.do(c.CreateStep(ANN, job, StepSpec(required_nodes=nodes, outlives_nodes=True, **size), now_s=1000))
    if has_ended:
        harness.do(c.StepEnded(job, 0, 1, 1, now_s=1005))
    harness.do(c.UpdateNode(0, "n2", "down", "broken", now_s=1010))
    harness.do(c.StepEnded(job, 0, 0, 0, now_s=1020))
    assert [step.exitcode for record in harness.sacct() for step in record.steps] == [status]


def test_step_without_completion_message_has_no_exit_code(harness):
    job = harness.start(user=ANN)
    harness.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    harness.do(c.UpdateNode(0, "n1", "down", "broken", now_s=1010))
    assert [(record.state, record.exitcode) for record in harness.sacct()[0].steps] == [(JobState.CANCELLED, NO_VAL)]


def test_node_loss_while_suspended_adds_no_run_time(harness):
    job = harness.start(user=ANN, min_nodes=2, kill_on_node_fail=False)
    harness.do(c.SuspendJob(0, Target(job), now_s=1010))
    harness.do(c.UpdateNode(0, "n2", "down", "broken", now_s=1030))
    harness.do(c.SuspendJob(0, Target(job), resumes=True, now_s=1100))
    harness.now_s = 1105
    harness.end(job)
    assert [(record.elapsed, record.suspended) for record in harness.sacct()] == [(10, 20), (5, 70)]


def test_run_cancelled_while_previous_run_completes_has_no_nodes(harness):
    job = harness.start(user=ANN, begin_s=1000)
    harness.now_s += 10
    harness.kill(job, ANN)
    harness.requeue(job, ANN, hold=True)
    harness.kill(job, ANN)
    assert JobEnded(job, "CANCELLED") in harness.effects
    assert [record.alloc_nodes for record in harness.sacct()] == [1, 0]


def test_contained_job_has_extern_step_on_all_nodes(tmp_path):
    harness = AccountingHarness(tmp_path, PrologFlags="Contain")
    harness.kill(harness.start(user=ANN, min_nodes=2), ANN)
    (job,) = harness.sacct()
    assert [(step.stepname, step.nodes, step.state) for step in job.steps] == [
        ("extern", job.nodes, JobState.COMPLETED)
    ]


def test_login_usage_is_charged_to_extern_step(tmp_path):
    harness = AccountingHarness(tmp_path, PrologFlags="Contain")
    job = harness.start(user=ANN, min_nodes=2)
    harness.kill(job, ANN)
    for node in (0, 0, 1):
        harness.do(c.StepEnded(job, 0xFFFFFFFC, node, node, 0, StepUsage(3_000_000), now_s=1005))
    assert [(step.stepname, step.tot_cpu_sec) for step in harness.sacct()[0].steps] == [("extern", 6)]


def test_single_node_job_gets_energy_of_batch_step(harness):
    job, usage = harness.start(digest="script"), StepUsage(0, 0, (TresUsage(ENERGY, "in", 70, (70, 0, 0), (70, 0, 0)),))
    harness.do(c.BatchEnded(job, harness.job(job).node_names[0], 0, used=usage, now_s=1005))
    assert {"1=1", "3=70"} < {*harness.sacct()[0].tres_alloc_str.split(",")}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [({}, "/work/slurm-%j.out"), ({"array": "0-1"}, "/work/slurm-%A_%a.out"), ({"std_out": "o"}, "o")],
)
def test_history_records_default_and_explicit_output_path(harness, spec, expected):
    harness.submit(digest="script", work_dir="/work", **spec)
    assert harness.sacct()[0].std_out == expected


def test_history_keeps_last_pending_reason_except_resources(harness):
    first = harness.start(min_nodes=2, min_cpus=4, digest="script")
    plain, late = harness.submit(), harness.submit(begin_s=harness.now_s + 5)
    harness.now_s += 10
    harness.do(c.WakeJobs(now_s=harness.now_s))
    harness.schedule()
    assert harness.job(plain).reason.value == "Resources"
    harness.end(first)
    harness.schedule()
    reasons = {record.jobid: record.state_reason_prev for record in harness.sacct() if record.start}
    assert reasons == {first: 0, plain: 0, late: JobReason.TIME}


def test_pending_array_tasks_are_recorded_as_throttled(harness):
    job = harness.submit(user=ANN, array="1-5%1")
    harness.schedule()
    assert (pending_array_record(harness, job).state_reason_prev, pending_array_record(harness, job).eligible) == (
        JobReason.ARRAY_TASK_LIMIT,
        0,
    )


def pending_array_record(harness, job):
    """Return the accounting record that covers an array's pending tasks."""
    records = harness.sacct(step_list=[w.SelectedStep(w.StepId(0, job, NO_VAL, NO_VAL), NO_VAL, NO_VAL)])
    (pending,) = [record for record in records if record.array_task_str]
    return pending


def test_throttled_time_does_not_count_as_queue_wait(harness):
    harness.submit(user=ANN, array="1-5%2")
    for _ in range(3):
        started = harness.schedule()
        harness.now_s += 100
        for task in started:
            harness.end(task)
    assert [task.start - task.eligible for task in harness.sacct()] == [0] * 5


def test_unthrottled_task_becomes_eligible_and_keeps_its_age(harness):
    job, submitted_s = harness.submit(user=ANN, array="1-3%1"), harness.now_s
    (first,) = harness.schedule()
    harness.now_s += 100
    harness.end(first)
    harness.do(c.UpdateNode(0, "n[1-2]", "drain", "why", now_s=harness.now_s))
    harness.schedule()
    assert (pending_array_record(harness, job).eligible, harness.job(job).eligible_s) == (
        submitted_s + 100,
        submitted_s,
    )


def test_job_without_time_limit_gets_partition_limit_at_start(harness):
    harness.submit(user=ANN)
    assert [record.timelimit for record in harness.sacct()] == [NO_VAL]
    harness.schedule()
    assert [record.timelimit for record in harness.sacct()] == [60]


def test_runs_within_one_second_have_separate_records(harness):
    job = harness.start(digest="script")
    harness.requeue(job)
    harness.finish_epilogs(job)
    harness.schedule()
    harness.do(c.NodesMissing(lost := harness.job(job).node_names, down=True, now_s=1000))
    runs = [(record.state, len(record.steps)) for record in harness.sacct()]
    assert runs == [(JobStateFlag.REQUEUE, 1), (JobState.NODE_FAIL, 1), (JobState.PENDING, 0)]
    assert [record.failed_node for record in harness.sacct()] == [None, lost[0], None]
    assert [record.exitcode for record in harness.sacct()] == [0, 1 << 8, 0]


def test_finished_run_keeps_its_state_after_requeue(harness):
    job = harness.start(digest="script")
    harness.end(job, 1 << 8)
    harness.finish_epilogs(job)
    harness.requeue(job)
    assert [record.state for record in harness.sacct()] == [JobState.FAILED, JobState.PENDING]


def test_preferred_features_are_recorded_only_for_started_run(harness):
    harness.cluster = put_node(harness.cluster, harness.cluster.nodes["n2"].with_(features=("new",)))
    harness.cluster = harness.cluster.with_(shape_version=harness.cluster.shape_version + 1)
    harness.requeue(harness.start(digest="script", prefer="new"))
    assert [record.constraints for record in harness.sacct()] == ["new", None]


def test_script_that_requeues_job_in_trap_keeps_exit_code(harness):
    harness.cluster = harness.cluster.with_(settings=structs.replace(harness.cluster.settings, requeue_delay_s=120))
    job = harness.start(digest="script")
    assert harness.sacct()[0].steps  # Flush the step's start, so that its two end events share a later write.
    harness.now_s += 60
    harness.kill(job)
    harness.requeue(job)
    harness.end(job, 5 << 8)
    assert [(step.state, step.exitcode) for step in harness.sacct()[0].steps] == [(JobState.FAILED, 5 << 8)]


def test_running_job_cannot_change_account_even_without_enforcement(harness):
    harness.add("physics", "ann")
    harness.add("biology", "ann")
    job = harness.start(user=ANN)
    harness.update(job, ANN, account="biology")
    assert [record.account for record in harness.sacct()] == ["physics"]


def test_shrunk_job_is_charged_once_for_each_size(harness):
    harness.add("physics", "ann")
    job = harness.start(user=ANN, min_nodes=2)
    harness.now_s += 100
    harness.update(job, ANN, min_nodes=1)
    harness.now_s += 10
    harness.end(job)
    assert [(record.elapsed, record.alloc_nodes) for record in harness.sacct()] == [(100, 2), (10, 1)]
    assert [record[1] for record in harness.cluster.usage.values()] == [210]


def test_start_shrink_and_end_in_one_second_give_no_negative_time(harness):
    job = harness.start(min_nodes=2)
    harness.update(job, min_nodes=1)
    harness.end(job)
    assert [(record.elapsed, record.end - record.start) for record in harness.sacct()] == [(1, 1), (0, 0)]


def test_oom_killed_job_is_recorded_as_out_of_memory(harness):
    harness.end(harness.start(digest="script"), 253)
    (job,) = harness.sacct()
    assert (job.state, job.steps[0].state) == (JobState.OUT_OF_MEMORY, JobState.OUT_OF_MEMORY)


def test_backward_clock_jump_leaves_no_negative_time_or_open_node_event(harness):
    harness.do(c.UpdateNode(0, "n2", "drain", "fan", now_s=1000))
    harness.run(seconds=-500)
    harness.do(c.UpdateNode(0, "n2", "resume", now_s=500))
    assert [(record.state, record.elapsed) for record in harness.sacct()] == [(JobState.COMPLETED, 0)]
    assert harness.client()(Dbd.DBD_GET_EVENTS, w.DbEventCond(node_list="n2"))[0].period_end == 1000


def test_batch_step_requeued_after_clock_jump_does_not_end_before_start(harness):
    job = harness.submit(digest="script")
    harness.now_s = start_s = harness.now_s + 30
    harness.schedule()
    harness.now_s -= 200
    harness.requeue(job, 0)
    harness.do(c.BatchEnded(now_s=harness.now_s, job_id=job, node="n1", exit_status=15))
    assert [(step.start, step.end, step.exitcode) for step in harness.sacct()[0].steps] == [(start_s, start_s, 15)]


@pytest.mark.keys("AccountingStorageEnforce.nojobs", "AccountingStorageEnforce.nosteps")
@pytest.mark.parametrize(("enforce", "steps"), [("none", [1]), ("nosteps", [0]), ("nojobs", [])])
def test_nojobs_and_nosteps_suppress_records(tmp_path, enforce, steps):
    harness = AccountingHarness(tmp_path, AccountingStorageEnforce=enforce)
    harness.run()
    assert [len(record.steps) for record in harness.sacct()] == steps


@pytest.mark.keys("AccountingStoreFlags.job_extra", "TrackWCKey")
def test_job_extra_and_wckey_are_stored_when_enabled(harness, tmp_path):
    enabled = AccountingHarness(tmp_path / "more", AccountingStoreFlags="job_extra", TrackWCKey="yes")
    for site in (harness, enabled):
        site.run(extra="x")
    assert [(job.extra, job.wckey) for site in (harness, enabled) for job in site.sacct()] == [(None, ""), ("x", "*")]


@pytest.mark.keys("AccountingStoreFlags.no_stdio")
def test_no_stdio_omits_the_paths(harness, tmp_path):
    private = AccountingHarness(tmp_path / "private", AccountingStoreFlags="no_stdio")
    for site in (harness, private):
        site.run(std_in="in", std_out="out", std_err="err")
    paths = [(job.std_in, job.std_out, job.std_err) for site in (harness, private) for job in site.sacct()]
    assert paths == [("in", "out", "err"), (None, None, None)]


def test_job_pends_when_partition_denies_parent_account(tmp_path):
    harness = AccountingHarness(tmp_path, AccountingStorageEnforce="associations")
    harness.add("science")
    harness.add("physics", "ann", parent="science")
    job = harness.submit(user=ANN)
    harness.do(c.UpdatePartition(0, "debug", changes={"deny_accounts": "science"}, now_s=1000))
    assert admit_queue(harness.cluster, (job,), frozenset)[1:] == (
        (),
        (c.PendingUpdate(job, Reason.ACCOUNT_NOT_ALLOWED),),
    )
    # For a new job.
    assert accounts.check_account(harness.cluster, harness.cluster.jobs[job].spec) is Refusal.INVALID_ACCOUNT


def test_sshare_favours_low_usage_and_counts_running_jobs(harness):
    harness.add("physics", "ann", "ben")
    harness.run(30, user=ANN)
    harness.start(user=BEN)
    _, response = share_info(w.SharesRequest(), Context(harness.cluster, NEWEST, 0, 0, harness.now_s + 10))
    assert [(share.name, share.usage_raw, round(share.fs_factor, 2)) for share in response.assoc_shares_list] == [
        ("root", 40, 0), ("root", 0, 1), ("physics", 40, 0), ("ann", 30, 0.33), ("ben", 10, 0.67),
    ]  # fmt: skip


def test_audit_trail_records_successful_and_denied_actions(harness):
    job = harness.submit(user=ANN)
    harness.update(job, ANN, priority=0)
    harness.kill(job, BEN, origin="10.0.0.7")
    with harness.store.flushed_database().reading() as connection:
        entries = [
            (d.uid, d.origin, d.action, d.target, d.outcome) for d in get_audit_records(connection, 0, None, "1", 9)
        ]
    assert entries == [(ANN, "", "hold job", "1", "done"), (BEN, "10.0.0.7", "cancel job", "1", "access denied")]


@pytest.mark.parametrize(
    ("query", "expected"),
    [("n2", ["ALL", "n[1-2]"]), ("n3", ["ALL"]), ("1_5", ["1", "1_[4-6]"]), ("1_7", ["1"]), ("2_5", [])],
)
def test_audit_search_matches_node_or_task_inside_range(harness, query, expected):
    harness.submit(user=ANN, array="1-9")
    harness.do(c.RebootNodes(0, "ALL", now_s=harness.now_s))
    harness.do(c.UpdateNode(0, "n[1-2]", "drain", "fan", now_s=harness.now_s))
    harness.update(1, ANN, priority=0)
    harness.kill("1_[4-6]", ANN)
    with harness.store.flushed_database().reading() as connection:
        assert [record.target for record in get_audit_records(connection, 0, None, query, 9)] == expected
        assert [record.target for record in get_audit_records(connection, 0, None, query, 1)] == expected[-1:]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("n1", ["n1"]),
        ("n", ["n1", "n10"]),
        ("1", ["1.2"]),
        ("2", []),
        ("12", ["12_10"]),
        ("12_1", []),
        ("1.2", ["1.2"]),
    ],
)
def test_audit_search_does_not_match_part_of_a_number(harness, query, expected):
    for node in ("n1", "n10"):
        harness.do(c.UpdateNode(0, node, "drain", "fan", now_s=harness.now_s))
    for job in ("21", "12_10"):
        harness.do(c.KillJob(ANN, parse_target(job), now_s=harness.now_s))
    for job_id in (1, 21):
        harness.do(c.KillStep(ANN, job_id, 2, now_s=harness.now_s))
    with harness.store.flushed_database().reading() as connection:
        assert [record.target for record in get_audit_records(connection, 0, None, query, 9)] == expected


def test_audit_trail_omits_priority_for_hold_and_release(harness):
    harness.submit(user=ANN, array="1-9")
    for priority in (0, UNLIMITED, 7):
        harness.do(c.UpdateJob(0, Target(1), priority=priority, now_s=harness.now_s))
    with harness.store.flushed_database().reading() as connection:
        entries = [(record.action, record.details) for record in get_audit_records(connection, 0, None, "1", 9)]
    assert entries == [("hold job", ""), ("release job", ""), ("update job", "priority=7")]


def test_audit_trail_formats_lists_with_commas(harness):
    spec = ReservationRequest(
        2000, duration_s=60, flags=("MAINT", "DAILY"), nodes="n1", lists={"users": ("ann",)}, uids={"ann": ANN}
    )
    harness.do(c.SetReservation(0, "work", spec, True, now_s=harness.now_s))
    with harness.store.flushed_database().reading() as connection:
        (record,) = get_audit_records(connection, 0, None, "work", 9)
    assert record.details == "start=1970-01-01T00:33:20Z duration_s=60 flags=MAINT,DAILY nodes=n1 users=ann"


def test_audit_trail_names_targets_of_usage_reset(harness):
    harness.add("lab", "ann")
    registry = harness.registry()
    lab, ann = (
        assoc.id for assoc in sorted(registry.associations.values(), key=lambda a: a.id) if assoc.account == "lab"
    )
    harness.do(c.SetUsage(0, (lab, ann), now_s=harness.now_s))
    harness.do(c.SetUsage(0, qos={registry.qos["normal"].id: 60.0}, now_s=harness.now_s))
    with harness.store.flushed_database().reading() as connection:
        entries = [
            (d.target, d.details) for name in ("lab", "normal") for d in get_audit_records(connection, 0, None, name, 9)
        ]
    assert entries == [("lab,lab/ann", "RawUsage=0"), ("normal", "QOS RawUsage=60")]


RESERVATION_SPEC = ReservationRequest(
    2000, duration_s=60, utc_offset_s=3600, nodes="n1", lists={"users": ("ann",)}, uids={"ann": ANN}
)


@pytest.mark.parametrize(
    ("command", "target", "details"),
    [
        (
            c.SetReservation(0, "", RESERVATION_SPEC, True, now_s=0),
            "ann_1",
            "start=1970-01-01T00:33:20Z duration_s=60 nodes=n1 users=ann",
        ),
        (c.CreatePartition(0, Partition("new", "n1", max_time_min=60), now_s=0), "new", "nodes=n1 max_time_min=60"),
        (
            c.UpdatePartition(0, "p", PartitionState.DOWN, {"max_nodes": UNLIMITED}, now_s=0),
            "p",
            "state=DOWN max_nodes=UNLIMITED",
        ),
        (
            c.SetTrigger(0, Trigger(0, 2, 2, "/bin/true", 0, "n1"), now_s=0),
            "n1",
            "resource=NODE kind=DOWN program=/bin/true",
        ),
        (c.ClearTriggers(0, id=3, now_s=0), "trigger 3", ""),
        (c.ClearTriggers(0, owner=0, now_s=0), "uid 0", ""),
        (c.SetCrontab(0, 0, now_s=0), "uid 0", "entries=0"),
        (c.SetSuspendExclusions(0, "nodes", ("n1", "n2"), now_s=0), "n1,n2", "what=nodes"),
        (
            c.AuditAdminRequest(0, "Show", {"key": "SuspendExcParts", "text": "all"}, now_s=0),
            "SuspendExcParts",
            "value=all",
        ),
        (
            c.AuditAdminRequest(0, "SetDebugFlags", {"plus": 6, "minus": 0}, now_s=0),
            "SetDebugFlags",
            "plus=STEPS,TRIGGERS",
        ),
    ],
)
def test_audit_trail_has_readable_targets_and_values(harness, command, target, details):
    harness.do(structs.replace(command, now_s=harness.now_s))
    with harness.store.flushed_database().reading() as connection:
        assert [(d.target, d.details) for d in get_audit_records(connection, 0, None, target, 9)] == [(target, details)]


def test_every_user_command_has_an_audit_action():
    assert {cls for cls in get_args(c.AnyCommand) if hasattr(cls, "user_id")} - ACTIONS.keys() == {c.CreateStep}


def test_billing_below_one_is_omitted(harness):
    partitions = harness.cluster.partitions
    cheap = {name: partition.with_(billing_weights="CPU=0.0625") for name, partition in partitions.items()}
    harness.cluster = harness.cluster.with_(partitions=partitions.update(cheap))
    harness.start(user=ANN)
    (job,) = harness.sacct()
    assert "1=" in job.tres_alloc_str and "5=" not in job.tres_alloc_str + job.tres_req_str


def test_overcommitted_job_requests_one_cpu_per_node(harness):
    harness.submit(user=ANN, min_nodes=2, num_tasks=120, overcommit=True, memory_per_cpu_mib=10)
    (job,) = harness.sacct()
    assert (job.req_cpus, job.tres_req_str) == (2, "1=2,2=20,4=2,5=2")


def test_overcommitted_job_requests_its_explicit_cpu_count(harness):
    harness.submit(user=ANN, min_cpus=3, num_tasks=120, overcommit=True, memory_per_cpu_mib=10)
    (job,) = harness.sacct()
    assert (job.req_cpus, job.tres_req_str) == (3, "1=3,2=30,4=1,5=3")


def test_mem_zero_requests_all_node_memory_even_if_not_consumable(harness):
    """Without a memory request, sacct 22.05 prints `16?`."""
    harness.cluster = harness.cluster.with_(settings=harness.cluster.settings.with_(memory_is_consumed=False))
    harness.submit(user=ANN, memory_per_node_mib=0)
    (job,) = harness.sacct()
    assert f",2={min(node.job_memory_mib for node in harness.cluster.nodes.values())}," in job.tres_req_str


@pytest.mark.parametrize(("is_cancelled", "expected"), [(False, [(JobState.FAILED, 3 << 8, 2 << 8)]), (True, [])])
def test_step_failure_after_script_end_updates_derived_exit_code(harness, is_cancelled, expected):
    job = harness.start(user=ANN, digest="script")
    harness.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    if is_cancelled:  # The cancelling user is known only for the first end event.
        harness.kill(job, ANN)
    else:
        harness.do(c.BatchEnded(now_s=1001, job_id=job, node="n1", exit_status=3 << 8))
    late = apply_tracked(harness.cluster, c.StepEnded(job, 0, exit_status=2 << 8, now_s=1002))
    ends = [record for kind, record in events_for_change(late, str.encode) if kind == Dbd.DBD_JOB_COMPLETE]
    assert [(record.job_state, record.exit_code, record.derived_ec) for record in ends] == expected


def test_unreported_step_end_is_sent_with_exit_code_zero(harness):
    """slurmdbd keeps the highest exit code, so a placeholder would hide the real one."""
    job = harness.start(user=ANN, digest="script")
    harness.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    end = apply_tracked(harness.cluster, c.BatchEnded(now_s=1001, job_id=job, node="n1", exit_status=3 << 8))
    ends = [record for kind, record in events_for_change(end, str.encode) if kind == Dbd.DBD_STEP_COMPLETE]
    assert [(record.state, record.exit_code) for record in ends if record.step_id.step_id == 0] == [
        (JobState.CANCELLED, 0)
    ]


@pytest.mark.parametrize("is_requeued", [False, True])
def test_nothing_ends_before_its_start_when_leader_clock_is_behind(harness, is_requeued):
    job = harness.start(user=ANN, digest="script", requeue=True)
    harness.do(c.CreateStep(ANN, job, StepSpec(), now_s=harness.now_s))
    harness.now_s -= 200
    before = harness.cluster
    command = (
        c.RequeueJob(user_id=ANN, target=Target(job), now_s=harness.now_s)
        if is_requeued
        else c.KillJob(user_id=ANN, target=Target(job), now_s=harness.now_s)
    )
    events = [record for _, record in events_for_change(apply_tracked(before, command), lambda digest: None)]
    assert {event.end_time for event in events if hasattr(event, "end_time")} == {before.jobs[job].start_s}
