"""What commands leave in the history."""

from typing import get_args

import pytest
from msgspec import structs

from flurm.accounting.chronicle import reports_of
from flurm.accounting.chronicle.deeds import ACTIONS
from flurm.accounting.history.listings import deeds
from flurm.bridge.context import Context
from flurm.bridge.shares import share_info
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import JobEnded
from flurm.core.jobs import accounts
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.enums import JobState, PartitionState, Reason, Refusal
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import ENERGY, MEMORY
from flurm.core.records.reservations import Wish
from flurm.core.records.steps import StepSpec, id_of
from flurm.core.records.tables import put_node
from flurm.core.records.triggers import Trigger
from flurm.core.records.used import Gauge, Used
from flurm.core.watching import watched
from flurm.sched.admission import admitted
from protocol import messages as w
from protocol.constants import NO_VAL, JobReason, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.accounting.ledger import ANN, BEN, Ledger


def used(node, memory):
    return Used(1_000_000, 0, (Gauge(MEMORY, "in", memory, (memory, node, node), (memory, node, node)),))


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_what_a_steps_nodes_have_used_adds_up_once_also_after_the_end_of_its_job(ledger, is_cancelled):
    job = ledger.start(user=ANN, min_nodes=2)
    ledger.do(c.CreateStep(ANN, job, StepSpec(num_tasks=2, cpus=2, min_nodes=2, max_nodes=2), now_s=1000))
    if is_cancelled:
        ledger.kill(job, ANN)
    for node, memory in ((0, 10), (0, 10), (1, 30)):
        ledger.cluster = snapshot.load(snapshot.dump(ledger.cluster))
        ledger.do(c.StepEnded(job, 0, node, node, 0, used(node, memory), now_s=1005))
    (step,) = ledger.sacct()[0].steps
    stats = step.stats
    assert (stats.tres_usage_in_max, stats.tres_usage_in_max_nodeid, stats.tres_usage_in_ave) == ("2=30", "2=1", "2=20")
    assert (step.tot_cpu_sec, step.elapsed) == (2, 5)


@pytest.mark.parametrize(("is_prolog_done", "steps"), [(False, []), (True, [JobState.CANCELLED])])
def test_a_script_is_a_step_only_once_the_controllers_prolog_is_done(ledger, is_prolog_done, steps):
    ledger.cluster = ledger.cluster.with_(settings=structs.replace(ledger.cluster.settings, prolog_slurmctld=("/p",)))
    job = ledger.submit(user=ANN, digest="script")
    ledger.schedule()
    if is_prolog_done:
        ledger.do(c.ProgramDone(now_s=ledger.now_s, id=min(ledger.cluster.programs), status=0))
    ledger.kill(job, ANN)
    assert [step.state for step in ledger.sacct()[0].steps or ()] == steps


def test_a_step_is_told_with_who_has_cancelled_it(ledger):
    job = ledger.start(user=ANN)
    ledger.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    ledger.do(c.KillStep(user_id=ANN, job_id=job, step_id=0, signal=9, now_s=1001))
    ledger.do(c.StepEnded(job, 0, exit_status=9, now_s=1002))
    assert [(each.state, each.requid) for each in ledger.sacct()[0].steps] == [(JobState.CANCELLED, ANN)]


def test_the_parts_of_a_step_are_records_of_their_own(ledger):
    job = ledger.start(user=ANN, min_nodes=2)
    ledger.do(c.CreateStep(ANN, job, StepSpec(required_nodes="n1"), part=0, now_s=1000))
    ledger.do(c.CreateStep(ANN, job, StepSpec(required_nodes="n2"), step_id=0, part=1, now_s=1000))
    ledger.do(c.StepEnded(job, id_of(0, 1), exit_status=256, now_s=1005))

    def parts(part):
        (told,) = ledger.sacct(step_list=[w.SelectedStep(w.StepId(0, job, 0, part), NO_VAL, NO_VAL)])
        return [(each.step_id.step_het_comp, each.nodes, each.exitcode) for each in told.steps]

    assert (parts(NO_VAL), parts(1)) == ([(0, "n1", 0), (1, "n2", 256)], [(1, "n2", 256)])


def test_a_step_belongs_to_the_size_that_its_job_had_when_it_began(ledger):
    job = ledger.start(user=ANN, min_nodes=2)
    ledger.do(c.CreateStep(ANN, job, StepSpec(overlap=True), now_s=1000))
    ledger.now_s += 10
    ledger.update(job, ANN, min_nodes=1)
    ledger.do(c.CreateStep(ANN, job, StepSpec(overlap=True), now_s=1010))
    for step in (0, 1):
        ledger.do(c.StepEnded(job, step, now_s=1015))
    told = [[(step.step_id.step_id, step.elapsed) for step in each.steps] for each in ledger.sacct()]
    assert told == [[(0, 15)], [(1, 5)]]


@pytest.mark.parametrize(
    ("nodes", "has_ended", "status"), [("n2", False, 9), ("n[1-2]", False, 9), ("n[1-2]", True, 0)]
)
def test_a_step_whose_tasks_have_gone_with_a_node_is_no_success(ledger, nodes, has_ended, status):
    job, count = ledger.start(user=ANN, min_nodes=2, kill_on_node_fail=False), 1 + ("[" in nodes)
    size = dict.fromkeys(("num_tasks", "cpus", "min_nodes", "max_nodes"), count)
    ledger.do(c.CreateStep(ANN, job, StepSpec(required_nodes=nodes, outlives_nodes=True, **size), now_s=1000))
    if has_ended:
        ledger.do(c.StepEnded(job, 0, 1, 1, now_s=1005))
    ledger.do(c.UpdateNode(0, "n2", "down", "broken", now_s=1010))
    ledger.do(c.StepEnded(job, 0, 0, 0, now_s=1020))
    assert [step.exitcode for each in ledger.sacct() for step in each.steps] == [status]


def test_a_step_of_whose_end_no_node_has_told_has_no_exit_code(ledger):
    job = ledger.start(user=ANN)
    ledger.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    ledger.do(c.UpdateNode(0, "n1", "down", "broken", now_s=1010))
    assert [(each.state, each.exitcode) for each in ledger.sacct()[0].steps] == [(JobState.CANCELLED, NO_VAL)]


def test_a_job_that_loses_a_node_while_it_is_suspended_has_not_run_meanwhile(ledger):
    job = ledger.start(user=ANN, min_nodes=2, kill_on_node_fail=False)
    ledger.do(c.SuspendJob(0, Target(job), now_s=1010))
    ledger.do(c.UpdateNode(0, "n2", "down", "broken", now_s=1030))
    ledger.do(c.SuspendJob(0, Target(job), resumes=True, now_s=1100))
    ledger.now_s = 1105
    ledger.end(job)
    assert [(each.elapsed, each.suspended) for each in ledger.sacct()] == [(10, 20), (5, 70)]


def test_a_run_that_is_called_off_while_the_one_before_completes_has_had_no_nodes(ledger):
    job = ledger.start(user=ANN, begin_s=1000)
    ledger.now_s += 10
    ledger.kill(job, ANN)
    ledger.requeue(job, ANN, hold=True)
    ledger.kill(job, ANN)
    assert JobEnded(job, "CANCELLED") in ledger.effects
    assert [each.alloc_nodes for each in ledger.sacct()] == [1, 0]


def test_a_contained_job_has_an_extern_step_on_all_its_nodes(tmp_path):
    ledger = Ledger(tmp_path, PrologFlags="Contain")
    ledger.kill(ledger.start(user=ANN, min_nodes=2), ANN)
    (job,) = ledger.sacct()
    assert [(each.stepname, each.nodes, each.state) for each in job.steps] == [
        ("extern", job.nodes, JobState.COMPLETED)
    ]


def test_what_logins_have_used_on_each_node_is_the_extern_steps(tmp_path):
    ledger = Ledger(tmp_path, PrologFlags="Contain")
    job = ledger.start(user=ANN, min_nodes=2)
    ledger.kill(job, ANN)
    for node in (0, 0, 1):
        ledger.do(c.StepEnded(job, 0xFFFFFFFC, node, node, 0, Used(3_000_000), now_s=1005))
    assert [(each.stepname, each.tot_cpu_sec) for each in ledger.sacct()[0].steps] == [("extern", 6)]


def test_a_job_on_one_node_has_the_energy_of_its_script(ledger):
    job, drawn = ledger.start(digest="script"), Used(0, 0, (Gauge(ENERGY, "in", 70, (70, 0, 0), (70, 0, 0)),))
    ledger.do(c.BatchEnded(job, ledger.job(job).node_names[0], 0, used=drawn, now_s=1005))
    assert {"1=1", "3=70"} < {*ledger.sacct()[0].tres_alloc_str.split(",")}


@pytest.mark.parametrize(
    ("asked", "told"),
    [({}, "/work/slurm-%j.out"), ({"array": "0-1"}, "/work/slurm-%A_%a.out"), ({"std_out": "o"}, "o")],
)
def test_the_history_says_where_the_output_is_also_of_a_job_that_named_no_file(ledger, asked, told):
    ledger.submit(digest="script", work_dir="/work", **asked)
    assert ledger.sacct()[0].std_out == told


def test_the_history_keeps_what_has_held_a_job_back_other_than_its_turn(ledger):
    first = ledger.start(min_nodes=2, min_cpus=4, digest="script")
    plain, late = ledger.submit(), ledger.submit(begin_s=ledger.now_s + 5)
    ledger.now_s += 10
    ledger.do(c.Wake(now_s=ledger.now_s))
    ledger.schedule()
    assert ledger.job(plain).reason.value == "Resources"
    ledger.end(first)
    ledger.schedule()
    told = {each.jobid: each.state_reason_prev for each in ledger.sacct() if each.start}
    assert told == {first: 0, plain: 0, late: JobReason.TIME}


def test_the_rest_of_an_array_is_told_to_wait_for_its_throttle(ledger):
    job = ledger.submit(user=ANN, array="1-5%1")
    ledger.schedule()
    assert (rest_of(ledger, job).state_reason_prev, rest_of(ledger, job).eligible) == (JobReason.ARRAY_TASK_LIMIT, 0)


def rest_of(ledger, job):
    named = ledger.sacct(step_list=[w.SelectedStep(w.StepId(0, job, NO_VAL, NO_VAL), NO_VAL, NO_VAL)])
    (rest,) = [each for each in named if each.array_task_str]
    return rest


def test_the_time_behind_a_throttle_is_no_wait_in_the_queue(ledger):
    ledger.submit(user=ANN, array="1-5%2")
    for _ in range(3):
        started = ledger.schedule()
        ledger.now_s += 100
        for each in started:
            ledger.end(each)
    assert [each.start - each.eligible for each in ledger.sacct()] == [0] * 5


def test_a_task_whose_turn_has_come_waits_from_then_and_keeps_its_age(ledger):
    job, submitted_s = ledger.submit(user=ANN, array="1-3%1"), ledger.now_s
    (first,) = ledger.schedule()
    ledger.now_s += 100
    ledger.end(first)
    ledger.do(c.UpdateNode(0, "n[1-2]", "drain", "why", now_s=ledger.now_s))
    ledger.schedule()
    assert (rest_of(ledger, job).eligible, ledger.job(job).eligible_s) == (submitted_s + 100, submitted_s)


def test_a_job_without_a_time_limit_has_its_partitions_from_its_start_on(ledger):
    ledger.submit(user=ANN)
    assert [each.timelimit for each in ledger.sacct()] == [NO_VAL]
    ledger.schedule()
    assert [each.timelimit for each in ledger.sacct()] == [60]


def test_runs_of_one_second_are_records_of_their_own(ledger):
    job = ledger.start(digest="script")
    ledger.requeue(job)
    ledger.clean(job)
    ledger.schedule()
    ledger.do(c.NodesMissing(lost := ledger.job(job).node_names, down=True, now_s=1000))
    seen = [(each.state, len(each.steps)) for each in ledger.sacct()]
    assert seen == [(JobStateFlag.REQUEUE, 1), (JobState.NODE_FAIL, 1), (JobState.PENDING, 0)]
    assert [each.failed_node for each in ledger.sacct()] == [None, lost[0], None]
    assert [each.exitcode for each in ledger.sacct()] == [0, 1 << 8, 0]


def test_a_run_keeps_its_result_where_the_job_is_requeued_after_its_end(ledger):
    job = ledger.start(digest="script")
    ledger.end(job, 1 << 8)
    ledger.clean(job)
    ledger.requeue(job)
    assert [each.state for each in ledger.sacct()] == [JobState.FAILED, JobState.PENDING]


def test_a_run_on_preferred_nodes_has_these_as_its_constraint_and_the_next_one_not_yet(ledger):
    ledger.cluster = put_node(ledger.cluster, ledger.cluster.nodes["n2"].with_(features=("new",)))
    ledger.cluster = ledger.cluster.with_(shape_version=ledger.cluster.shape_version + 1)
    ledger.requeue(ledger.start(digest="script", prefer="new"))
    assert [each.constraints for each in ledger.sacct()] == ["new", None]


def test_a_script_that_requeues_its_job_in_its_trap_keeps_its_exit_code(ledger):
    ledger.cluster = ledger.cluster.with_(settings=structs.replace(ledger.cluster.settings, requeue_delay_s=120))
    job = ledger.start(digest="script")
    assert ledger.sacct()[0].steps  # its beginning is written, and both reports of its end come to be written together
    ledger.now_s += 60
    ledger.kill(job)
    ledger.requeue(job)
    ledger.end(job, 5 << 8)
    assert [(step.state, step.exitcode) for step in ledger.sacct()[0].steps] == [(JobState.FAILED, 5 << 8)]


def test_a_running_job_takes_what_it_has_used_to_no_other_account_though_nothing_is_enforced(ledger):
    ledger.add("physics", "ann")
    ledger.add("biology", "ann")
    job = ledger.start(user=ANN)
    ledger.update(job, ANN, account="biology")
    assert [each.account for each in ledger.sacct()] == ["physics"]


def test_a_job_that_gives_a_node_back_pays_for_each_size_once(ledger):
    ledger.add("physics", "ann")
    job = ledger.start(user=ANN, min_nodes=2)
    ledger.now_s += 100
    ledger.update(job, ANN, min_nodes=1)
    ledger.now_s += 10
    ledger.end(job)
    assert [(each.elapsed, each.alloc_nodes) for each in ledger.sacct()] == [(100, 2), (10, 1)]
    assert [each[1] for each in ledger.cluster.usage.values()] == [210]


def test_a_job_that_starts_shrinks_and_ends_in_one_second_has_no_time_below_nothing(ledger):
    job = ledger.start(min_nodes=2)
    ledger.update(job, min_nodes=1)
    ledger.end(job)
    assert [(each.elapsed, each.end - each.start) for each in ledger.sacct()] == [(1, 1), (0, 0)]


def test_a_job_that_is_killed_for_its_memory_is_told_so(ledger):
    ledger.end(ledger.start(digest="script"), 253)
    (job,) = ledger.sacct()
    assert (job.state, job.steps[0].state) == (JobState.OUT_OF_MEMORY, JobState.OUT_OF_MEMORY)


def test_a_clock_that_jumps_back_gives_no_time_below_nothing_and_no_node_that_stays_down(ledger):
    ledger.do(c.UpdateNode(0, "n2", "drain", "fan", now_s=1000))
    ledger.run(seconds=-500)
    ledger.do(c.UpdateNode(0, "n2", "resume", now_s=500))
    assert [(each.state, each.elapsed) for each in ledger.sacct()] == [(JobState.COMPLETED, 0)]
    assert ledger.client()(Dbd.DBD_GET_EVENTS, w.DbEventCond(node_list="n2"))[0].period_end == 1000


def test_a_script_that_is_requeued_after_the_clock_was_set_back_does_not_end_before_its_start(ledger):
    job = ledger.submit(digest="script")
    ledger.now_s = start_s = ledger.now_s + 30
    ledger.schedule()
    ledger.now_s -= 200
    ledger.requeue(job, 0)
    ledger.do(c.BatchEnded(now_s=ledger.now_s, job_id=job, node="n1", exit_status=15))
    assert [(step.start, step.end, step.exitcode) for step in ledger.sacct()[0].steps] == [(start_s, start_s, 15)]


@pytest.mark.keys("AccountingStorageEnforce.nojobs", "AccountingStorageEnforce.nosteps")
@pytest.mark.parametrize(("word", "steps"), [("none", [1]), ("nosteps", [0]), ("nojobs", [])])
def test_a_site_may_keep_less(tmp_path, word, steps):
    ledger = Ledger(tmp_path, AccountingStorageEnforce=word)
    ledger.run()
    assert [len(each.steps) for each in ledger.sacct()] == steps


@pytest.mark.keys("AccountingStoreFlags.job_extra", "TrackWCKey")
def test_a_site_may_keep_more(ledger, tmp_path):
    more = Ledger(tmp_path / "more", AccountingStoreFlags="job_extra", TrackWCKey="yes")
    for each in (ledger, more):
        each.run(extra="x")
    assert [(job.extra, job.wckey) for each in (ledger, more) for job in each.sacct()] == [(None, ""), ("x", "*")]


def test_a_job_waits_in_a_partition_that_is_closed_to_an_account_above_its_own(tmp_path):
    ledger = Ledger(tmp_path, AccountingStorageEnforce="associations")
    ledger.add("science")
    ledger.add("physics", "ann", parent="science")
    job = ledger.submit(user=ANN)
    ledger.do(c.UpdatePartition(0, "debug", changes={"deny_accounts": "science"}, now_s=1000))
    assert admitted(ledger.cluster, (job,), frozenset)[1:] == ((), (c.Outlook(job, Reason.ACCOUNT_NOT_ALLOWED),))
    assert accounts.refusal(ledger.cluster, ledger.cluster.jobs[job].spec) is Refusal.INVALID_ACCOUNT  # of a new one


def test_sshare_ranks_who_has_used_least_first_and_counts_running_jobs(ledger):
    ledger.add("physics", "ann", "ben")
    ledger.run(30, user=ANN)
    ledger.start(user=BEN)
    _, told = share_info(w.SharesRequest(), Context(ledger.cluster, NEWEST, 0, 0, ledger.now_s + 10))
    assert [(each.name, each.usage_raw, round(each.fs_factor, 2)) for each in told.assoc_shares_list] == [
        ("root", 40, 0), ("root", 0, 1), ("physics", 40, 0), ("ann", 30, 0.33), ("ben", 10, 0.67),
    ]  # fmt: skip


def test_the_audit_trail_has_what_was_done_and_what_was_tried(ledger):
    job = ledger.submit(user=ANN)
    ledger.update(job, ANN, priority=0)
    ledger.kill(job, BEN, origin="10.0.0.7")
    with ledger.books.current().reading() as connection:
        found = [(d.uid, d.origin, d.action, d.target, d.outcome) for d in deeds(connection, 0, None, "1", 9)]
    assert found == [(ANN, "", "hold job", "1", "done"), (BEN, "10.0.0.7", "cancel job", "1", "access denied")]


@pytest.mark.parametrize(
    ("wanted", "named"),
    [("n2", ["ALL", "n[1-2]"]), ("n3", ["ALL"]), ("1_5", ["1", "1_[4-6]"]), ("1_7", ["1"]), ("2_5", [])],
)
def test_the_audit_trail_finds_a_node_or_a_task_that_was_named_among_others(ledger, wanted, named):
    ledger.submit(user=ANN, array="1-9")
    ledger.do(c.RebootNodes(0, "ALL", now_s=ledger.now_s))
    ledger.do(c.UpdateNode(0, "n[1-2]", "drain", "fan", now_s=ledger.now_s))
    ledger.update(1, ANN, priority=0)
    ledger.kill("1_[4-6]", ANN)
    with ledger.books.current().reading() as connection:
        assert [each.target for each in deeds(connection, 0, None, wanted, 9)] == named
        assert [each.target for each in deeds(connection, 0, None, wanted, 1)] == named[-1:]


@pytest.mark.parametrize(
    ("wanted", "named"),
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
def test_the_audit_trail_takes_no_number_for_a_piece_of_another(ledger, wanted, named):
    for node in ("n1", "n10"):
        ledger.do(c.UpdateNode(0, node, "drain", "fan", now_s=ledger.now_s))
    for job in ("21", "12_10"):
        ledger.do(c.KillJob(ANN, parse_target(job), now_s=ledger.now_s))
    for job_id in (1, 21):
        ledger.do(c.KillStep(ANN, job_id, 2, now_s=ledger.now_s))
    with ledger.books.current().reading() as connection:
        assert [each.target for each in deeds(connection, 0, None, wanted, 9)] == named


def test_the_audit_trail_has_no_priority_for_a_hold_and_its_release(ledger):
    ledger.submit(user=ANN, array="1-9")
    for priority in (0, UNLIMITED, 7):
        ledger.do(c.UpdateJob(0, Target(1), priority=priority, now_s=ledger.now_s))
    with ledger.books.current().reading() as connection:
        found = [(each.action, each.details) for each in deeds(connection, 0, None, "1", 9)]
    assert found == [("hold job", ""), ("release job", ""), ("update job", "priority=7")]


def test_the_audit_trail_has_lists_as_they_are_typed(ledger):
    wish = Wish(2000, duration_s=60, flags=("MAINT", "DAILY"), nodes="n1", lists={"users": ("ann",)}, uids={"ann": ANN})
    ledger.do(c.Reserve(0, "work", wish, True, now_s=ledger.now_s))
    with ledger.books.current().reading() as connection:
        (deed,) = deeds(connection, 0, None, "work", 9)
    assert deed.details == "start=1970-01-01T00:33:20Z duration_s=60 flags=MAINT,DAILY nodes=n1 users=ann"


def test_the_audit_trail_names_whose_usage_was_reset(ledger):
    ledger.add("lab", "ann")
    registry = ledger.registry()
    lab, ann = (each.id for each in sorted(registry.associations.values(), key=lambda a: a.id) if each.account == "lab")
    ledger.do(c.SetUsage(0, (lab, ann), now_s=ledger.now_s))
    ledger.do(c.SetUsage(0, qos={registry.qos["normal"].id: 60.0}, now_s=ledger.now_s))
    with ledger.books.current().reading() as connection:
        found = [(d.target, d.details) for name in ("lab", "normal") for d in deeds(connection, 0, None, name, 9)]
    assert found == [("lab,lab/ann", "RawUsage=0"), ("normal", "QOS RawUsage=60")]


NAMELESS = Wish(2000, duration_s=60, utc_offset_s=3600, nodes="n1", lists={"users": ("ann",)}, uids={"ann": ANN})


@pytest.mark.parametrize(
    ("command", "target", "details"),
    [
        (
            c.Reserve(0, "", NAMELESS, True, now_s=0),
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
        (c.KeepPowered(0, "nodes", ("n1", "n2"), now_s=0), "n1,n2", "what=nodes"),
        (c.Ordered(0, "Show", {"key": "SuspendExcParts", "text": "all"}, now_s=0), "SuspendExcParts", "value=all"),
        (c.Ordered(0, "SetDebugFlags", {"plus": 6, "minus": 0}, now_s=0), "SetDebugFlags", "plus=STEPS,TRIGGERS"),
    ],
)
def test_the_audit_trail_has_targets_and_values_in_words(ledger, command, target, details):
    ledger.do(structs.replace(command, now_s=ledger.now_s))
    with ledger.books.current().reading() as connection:
        assert [(d.target, d.details) for d in deeds(connection, 0, None, target, 9)] == [(target, details)]


def test_every_command_in_somebodys_name_has_its_line_in_the_audit_trail():
    assert {each for each in get_args(c.AnyCommand) if hasattr(each, "user_id")} - ACTIONS.keys() == {c.CreateStep}


def test_a_job_that_costs_less_than_one_has_no_billing(ledger):
    partitions = ledger.cluster.partitions
    cheap = {name: each.with_(billing_weights="CPU=0.0625") for name, each in partitions.items()}
    ledger.cluster = ledger.cluster.with_(partitions=partitions.update(cheap))
    ledger.start(user=ANN)
    (job,) = ledger.sacct()
    assert "1=" in job.tres_alloc_str and "5=" not in job.tres_alloc_str + job.tres_req_str


def test_a_job_that_overcommits_asks_for_one_cpu_on_each_node(ledger):
    ledger.submit(user=ANN, min_nodes=2, num_tasks=120, overcommit=True, memory_per_cpu_mib=10)
    (job,) = ledger.sacct()
    assert (job.req_cpus, job.tres_req_str) == (2, "1=2,2=20,4=2,5=2")


def test_a_job_that_overcommits_asks_for_the_cpus_that_it_names(ledger):
    ledger.submit(user=ANN, min_cpus=3, num_tasks=120, overcommit=True, memory_per_cpu_mib=10)
    (job,) = ledger.sacct()
    assert (job.req_cpus, job.tres_req_str) == (3, "1=3,2=30,4=1,5=3")


def test_a_job_asks_for_all_memory_of_a_node_also_where_none_is_counted(ledger):
    """Where it asks for none, sacct of 22.05 prints `16?`."""
    ledger.cluster = ledger.cluster.with_(settings=ledger.cluster.settings.with_(memory_is_consumed=False))
    ledger.submit(user=ANN, memory_per_node_mib=0)
    (job,) = ledger.sacct()
    assert f",2={min(node.job_memory_mib for node in ledger.cluster.nodes.values())}," in job.tres_req_str


@pytest.mark.parametrize(("is_cancelled", "told"), [(False, [(JobState.FAILED, 3 << 8, 2 << 8)]), (True, [])])
def test_a_step_whose_failure_comes_after_the_end_of_the_script_is_in_the_jobs_end(ledger, is_cancelled, told):
    job = ledger.start(user=ANN, digest="script")
    ledger.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    if is_cancelled:  # who has done that is known only once
        ledger.kill(job, ANN)
    else:
        ledger.do(c.BatchEnded(now_s=1001, job_id=job, node="n1", exit_status=3 << 8))
    late = watched(ledger.cluster, c.StepEnded(job, 0, exit_status=2 << 8, now_s=1002))
    ends = [each for kind, each in reports_of(late, str.encode) if kind == Dbd.DBD_JOB_COMPLETE]
    assert [(each.job_state, each.exit_code, each.derived_ec) for each in ends] == told


def test_a_step_whose_nodes_have_yet_to_tell_has_no_code_that_slurmdbd_would_keep_as_the_highest(ledger):
    job = ledger.start(user=ANN, digest="script")
    ledger.do(c.CreateStep(ANN, job, StepSpec(), now_s=1000))
    end = watched(ledger.cluster, c.BatchEnded(now_s=1001, job_id=job, node="n1", exit_status=3 << 8))
    ends = [each for kind, each in reports_of(end, str.encode) if kind == Dbd.DBD_STEP_COMPLETE]
    assert [(each.state, each.exit_code) for each in ends if each.step_id.step_id == 0] == [(JobState.CANCELLED, 0)]


@pytest.mark.parametrize("is_requeued", [False, True])
def test_nothing_ends_before_its_start_under_a_leader_that_is_behind(ledger, is_requeued):
    job = ledger.start(user=ANN, digest="script", requeue=True)
    ledger.do(c.CreateStep(ANN, job, StepSpec(), now_s=ledger.now_s))
    ledger.now_s -= 200
    before = ledger.cluster
    command = (
        c.RequeueJob(user_id=ANN, target=Target(job), now_s=ledger.now_s)
        if is_requeued
        else c.KillJob(user_id=ANN, target=Target(job), now_s=ledger.now_s)
    )
    told = [record for _, record in reports_of(watched(before, command), lambda digest: None)]
    assert {each.end_time for each in told if hasattr(each, "end_time")} == {before.jobs[job].start_s}
