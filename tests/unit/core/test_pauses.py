"""Pausing and continuing jobs, and draining nodes, from the request to the state."""

from signal import SIGTERM

import pytest

from flurm.bridge.context import Context
from flurm.bridge.extensions import forward_data
from flurm.bridge.handler_results import ManagerCall
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Done, Rejected, ScheduleSoon
from flurm.core.jobs.fair_sharing import GRACE_S
from flurm.core.jobs.targets import Target
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.enums import JobState, NodeFlag, Refusal
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.storage import DataVersion
from flurm.sched.incremental.planner import IncrementalPlanner
from flurm.sched.queue import queue_order
from protocol.extensions import encode_request
from protocol.pauses import Continue, Drain, Pause
from protocol.versions import NEWEST
from tests.support.core.copied_job import COPIED, Lab
from tests.support.core.world import ALICE, BOB, ROOT


def ask(lab, request, uid=ALICE):
    call = forward_data(encode_request(request), Context(lab.cluster, NEWEST, uid, uid, lab.now_s))
    return lab.do(call.command) if isinstance(call, ManagerCall) else call


def let_time_pass(lab, seconds):
    lab.now_s += seconds
    for command in find_due_work(lab.cluster, lab.now_s).commands(lab.now_s):
        lab.do(command)


@pytest.fixture
def lab():
    return Lab()


@pytest.fixture
def paused(lab):
    assert ask(lab, Pause(str(lab.id))) == Done()
    lab.end(lab.id)
    return lab


@pytest.mark.parametrize("status", [0, SIGTERM, 3 << 8])
def test_paused_job_frees_its_node_and_waits_without_using_a_retry(lab, status):
    ask(lab, Pause(str(lab.id)))
    assert "is being paused" in lab.why()
    lab.end(lab.id, status)
    job = lab.job(lab.id)
    assert (job.reason_text, job.retries_used, job.runs[-1].cause) == ("paused", 0, RunCause.PAUSED)
    assert lab.is_idle("n1") and lab.next_nodes() is None and f"`flurm continue {lab.id}`" in lab.why()


def test_job_that_ignores_the_signal_is_stopped_after_the_grace_time(lab):
    ask(lab, Pause(str(lab.id)))
    let_time_pass(lab, GRACE_S - 1)
    assert lab.state(lab.id) is JobState.RUNNING
    let_time_pass(lab, 1)
    lab.finish_epilogs(lab.id)
    assert lab.job(lab.id).reason_text == "paused"


def test_continued_job_starts_at_once_and_can_end(paused):
    ask(paused, Continue(str(paused.id)))
    assert paused.schedule() == [paused.id]
    paused.end(paused.id)
    assert paused.state(paused.id) is JobState.COMPLETED


def test_job_that_is_continued_while_it_saves_starts_again(lab):
    ask(lab, Pause(str(lab.id)))
    ask(lab, Continue(str(lab.id)))
    lab.end(lab.id)
    assert lab.schedule() == [lab.id]


def test_paused_job_takes_another_node_if_its_own_is_busy(paused):
    paused.start(user=BOB, required_nodes="n1")
    ask(paused, Continue(str(paused.id)))
    assert paused.next_nodes() is None
    paused.report(COPIED.with_(is_final=True))
    assert paused.next_nodes() == ("n2",)


def test_paused_job_can_be_cancelled(paused):
    paused.kill(paused.id)
    assert "has ended" in ask(paused, Continue(str(paused.id))).text


@pytest.mark.parametrize("kind", [Pause, Continue])
def test_other_user_is_refused(paused, kind):
    before = paused.job(paused.id)
    assert ask(paused, kind(str(paused.id)), BOB).code is Refusal.ACCESS_DENIED
    assert paused.job(paused.id) is before


def test_owner_continues_what_an_operator_has_paused_but_not_held(lab):
    ask(lab, Pause(str(lab.id)), ROOT)
    assert ask(lab, Continue(str(lab.id))) == Done()
    lab.do(c.UpdateJob(ROOT, c.Target(lab.id), priority=0, now_s=lab.now_s))
    ask(lab, Pause(str(lab.id)))
    assert ask(lab, Continue(str(lab.id))).code is Refusal.ACCESS_DENIED


def test_job_with_no_requeue_is_refused(lab):
    job_id = lab.start(requeue=False)
    assert "--no-requeue" in ask(lab, Pause(str(job_id))).text and not lab.job(job_id).preempted_s


def test_held_job_is_not_released(lab):
    assert "is not paused" in ask(lab, Continue(str(lab.submit(hold=True)))).text


def test_array_pauses_its_running_and_pending_tasks_and_continues_only_those_named(lab):
    array = lab.submit(array="1-9")
    first, second = lab.schedule()
    lab.end(first)
    assert ask(lab, Pause(str(array))) == Done()
    lab.end(second)
    assert (lab.schedule(), lab.state(first)) == ([], JobState.COMPLETED)
    ask(lab, Continue(f"{array}_[1,5]"))
    assert [lab.job(job_id).array.task_id for job_id in lab.schedule()] == [5]


def test_user_cannot_drain(lab):
    assert isinstance(ask(lab, Drain("n1")), Rejected)
    assert isinstance(lab.do(c.DrainNodes(ALICE, "n1", "test", moves=True, now_s=lab.now_s)), Rejected)
    assert lab.node("n1").is_schedulable and not lab.job(lab.id).preempted_s


@pytest.mark.parametrize("moves", [False, True])
def test_drain_stops_only_jobs_that_may_be_restarted_and_only_with_move(lab, moves):
    other = lab.start(required_nodes="n2")
    ask(lab, Drain("n[1-2]", moves=moves), ROOT)
    assert [bool(lab.job(job_id).preempted_s) for job_id in (lab.id, other)] == [moves, False]
    assert not lab.node("n1").is_schedulable


def test_moved_job_starts_as_soon_as_its_last_copy_is_reported(lab):
    def plan():
        result = planner.plan(lab.cluster, queue_order(lab.cluster, lab.now_s), lab.now_s, depth=3)
        lab.do(result.command(lab.cluster, lab.now_s))

    planner = IncrementalPlanner(lambda: 0.0)
    ask(lab, Drain("n1", moves=True), ROOT)
    lab.end(lab.id)
    lab.tick(2)
    plan()
    assert lab.state(lab.id) is JobState.PENDING
    report = c.RecordCopies("n1", ((lab.id, COPIED.with_(is_final=True)),), CopyCount(1), now_s=lab.now_s)
    assert ScheduleSoon() in apply(lab.cluster, report).effects
    lab.do(report)
    plan()
    assert lab.job(lab.id).node_names == ("n2",)


def test_reboot_waits_for_the_last_copy_and_the_job_continues_elsewhere(lab):
    assert ask(lab, Drain("n1", moves=True, reboots=True), ROOT) == Done()
    lab.end(lab.id)
    let_time_pass(lab, 1)
    assert lab.node("n1").flags & NodeFlag.REBOOT_REQUESTED
    lab.report(COPIED.with_(is_final=True))
    let_time_pass(lab, 1)
    assert lab.node("n1").flags & NodeFlag.REBOOT_ISSUED
    assert (lab.next_nodes(), lab.job(lab.id).retries_used) == (("n2",), 0)


@pytest.mark.parametrize(("away_s", "returns"), [(900, True), (3700, False)])
def test_machine_that_boots_slowly_returns_to_service(lab, away_s, returns):
    ask(lab, Drain("n3", reboots=True), ROOT)
    let_time_pass(lab, 1)
    let_time_pass(lab, away_s)
    lab.do(c.RegisterNode(now_s=lab.now_s, name="n3", facts=lab.node("n3").facts.with_(boot_s=lab.now_s)))
    assert lab.node("n3").is_schedulable == returns


def test_reboot_of_the_only_machine_with_a_jobs_files_needs_force():
    (lab := Lab(JobDirectory(0, 0, "n1", problem="no room"))).end(lab.id)
    assert "the files of 1 job cannot be read" in ask(lab, Drain("n1", reboots=True), ROOT).text
    assert lab.node("n1").is_schedulable
    ask(lab, Drain("n1", reboots=True, is_forced=True), ROOT)
    let_time_pass(lab, 1)
    assert lab.node("n1").flags & NodeFlag.REBOOT_ISSUED


def test_second_reboot_counts_the_first_as_off(lab):
    version = DataVersion("0" * 32, "alice", "corpus", 1, holders=("n2", "n3"))
    lab.cluster = lab.cluster.with_(data_versions=lab.cluster.data_versions.set(version.id, version))
    assert ask(lab, Drain("n3", reboots=True), ROOT) == Done()
    assert "alice/corpus@1" in ask(lab, Drain("n2", reboots=True), ROOT).text


def requeue(lab):
    assert lab.do(c.RequeueJob(ALICE, Target(lab.id), now_s=lab.now_s)) == Done()
    lab.finish_epilogs(lab.id)


def with_requeue_delay(lab, **settings):
    lab.cluster = lab.cluster.with_(settings=lab.cluster.settings.with_(requeue_delay_s=121, **settings))
    lab.now_s += 10
    return lab


def starts_after(lab, steps):
    """Pause, requeue and continue a job in some order, and return whether it then starts at once."""
    for step in steps:
        if step is requeue:
            requeue(lab)
        else:
            assert ask(lab, step(str(lab.id))) == Done()
    lab.now_s += 1
    return lab.schedule() == [lab.id]


REQUEUE_ORDERS = [(Pause, requeue, Continue), (Pause, Continue, requeue), (requeue, Pause, Continue)]


@pytest.mark.parametrize("steps", REQUEUE_ORDERS)
def test_continued_job_does_not_wait_out_a_requeue_delay(lab, steps):
    assert starts_after(with_requeue_delay(lab), steps)


@pytest.mark.parametrize("steps", REQUEUE_ORDERS)
def test_continued_job_keeps_the_requeue_delay_that_an_old_slurmd_needs(lab, steps):
    lab.set_daemon("n1", is_flurm=False)
    assert not starts_after(with_requeue_delay(lab, prolog_repeats_from=1 << 16), steps)
    assert lab.job(lab.id).spec.begin_s == lab.now_s + 120


@pytest.mark.old_machine_version
@pytest.mark.parametrize("steps", REQUEUE_ORDERS)
def test_version_9_lets_a_continued_job_wait_out_a_requeue_delay(lab, steps):
    lab.cluster = lab.cluster.with_(machine_version=9)
    assert not starts_after(with_requeue_delay(lab), steps)


@pytest.mark.parametrize("wait_s", [30, 3600])
def test_continued_job_keeps_its_own_begin_time(lab, wait_s):
    requeue(with_requeue_delay(lab))
    begin_s = lab.now_s + wait_s
    lab.update(lab.id, begin_s=begin_s)
    waiting = lab.submit(begin_s=begin_s)
    for job_id in (lab.id, waiting):
        assert ask(lab, Pause(str(job_id))) == ask(lab, Continue(str(job_id))) == Done()
        assert lab.job(job_id).spec.begin_s == begin_s
