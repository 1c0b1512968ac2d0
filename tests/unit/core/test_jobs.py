"""Tests for the job lifecycle in the state machine, from submission to completion."""

import signal

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, JobEnded, LaunchBatch, Rejected, SignalJob, Submitted, TerminateJob
from flurm.core.jobs.lifecycle import TRANSITIONS
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobFlag, JobState, PartitionState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from tests.support.core.world import ALICE, BOB, ROOT, World, parse_job_target, rejection_code, start_on_first_core


def test_a_job_runs_and_ends():
    world = World()
    job_id = world.submit()
    assert world.state(job_id) is JobState.PENDING
    assert world.schedule() == [job_id]
    assert world.effects == (LaunchBatch(job_id),)
    assert (world.state(job_id), world.job(job_id).launch) == (JobState.RUNNING, "wanted")
    world.end(job_id)
    assert world.state(job_id) is JobState.COMPLETED
    assert world.node("n1").used.cpus == 0
    assert not world.cluster.active


def test_job_is_completing_until_all_epilogs_finish():
    world = World()
    job_id = world.start(min_nodes=2, num_tasks=2, min_cpus=2)
    world.do(c.BatchEnded(now_s=1010, job_id=job_id, node="n1", exit_status=0))
    assert world.effects == (TerminateJob(job_id, ("n1", "n2")), JobEnded(job_id, "COMPLETED"))
    assert world.job(job_id).flags & JobFlag.COMPLETING
    world.do(c.EpilogDone(now_s=1010, job_id=job_id, node="n2"))
    assert world.job(job_id).flags & JobFlag.COMPLETING
    assert (world.node("n1").used.cpus, world.node("n2").used.cpus) == (1, 0)
    world.do(c.EpilogDone(now_s=1010, job_id=job_id, node="n1"))
    assert not world.job(job_id).flags & JobFlag.COMPLETING


@pytest.mark.parametrize(
    ("status", "reason"), [(3 << 8, Reason.NON_ZERO_EXIT_CODE), (int(signal.SIGSEGV), Reason.RAISED_SIGNAL)]
)
def test_failed_job_records_reason_and_exit_status(status, reason):
    world = World()
    job_id = world.start()
    world.end(job_id, status)
    job = world.job(job_id)
    assert (job.state, job.reason, job.exit_status) == (JobState.FAILED, reason, status)


def test_duplicate_batch_completion_is_rejected():
    world = World()
    job_id = world.start()
    world.do(c.BatchEnded(now_s=1001, job_id=job_id, node="n1", exit_status=0))
    reply = world.do(c.BatchEnded(now_s=1002, job_id=job_id, node="n1", exit_status=256))
    assert rejection_code(reply) is Refusal.ALREADY_DONE
    assert world.job(job_id).exit_status == 0


def test_batch_completion_from_wrong_node_gets_already_done():
    world = World()
    job_id = world.start()
    reply = world.do(c.BatchEnded(now_s=1001, job_id=job_id, node="n2", exit_status=9))
    assert rejection_code(reply) is Refusal.ALREADY_DONE
    assert world.state(job_id) is JobState.RUNNING
    world.do(c.BatchEnded(now_s=1002, job_id=job_id, node="n1", exit_status=0))
    assert (
        rejection_code(world.do(c.BatchEnded(now_s=1003, job_id=job_id, node="n2", exit_status=9)))
        is Refusal.ALREADY_DONE
    )


def test_planned_start_that_no_longer_fits_is_skipped():
    world = World(nodes=1)
    first, second = world.submit(), world.submit()
    world.do(c.ApplyPlan(now_s=1000, starts=(start_on_first_core(first), start_on_first_core(second))))
    assert (world.state(first), world.state(second)) == (JobState.RUNNING, JobState.PENDING)


def test_a_held_job_waits_until_it_is_released():
    world = World()
    job_id = world.submit(hold=True)
    assert (world.job(job_id).priority, world.job(job_id).reason) == (0, Reason.HELD_USER)
    assert world.schedule() == []
    assert world.update(job_id, priority=UNLIMITED) == Done()
    assert world.schedule() == [job_id]


def test_owner_cannot_release_admin_hold():
    world = World()
    job_id = world.submit()
    world.update(job_id, user=ROOT, priority=0)
    assert world.job(job_id).reason is Reason.HELD_ADMIN
    assert rejection_code(world.update(job_id, priority=UNLIMITED)) is Refusal.ACCESS_DENIED
    assert world.update(job_id, user=ROOT, priority=UNLIMITED) == Done()
    assert world.job(job_id).priority > 0


def test_cancelling_pending_job_ends_it_immediately():
    world = World()
    job_id = world.submit()
    assert world.kill(job_id) == Done()
    assert world.state(job_id) is JobState.CANCELLED
    assert rejection_code(world.kill(job_id)) is Refusal.ALREADY_DONE


def test_cancelling_a_running_job_ends_its_processes_first():
    world = World()
    job_id = world.start()
    world.kill(job_id)
    assert world.state(job_id) is JobState.CANCELLED
    assert TerminateJob(job_id, ("n1",)) in world.effects
    world.end(job_id, int(signal.SIGTERM))
    assert world.job(job_id).exit_status == int(signal.SIGTERM)
    assert world.node("n1").used.cpus == 0


def test_a_signal_does_not_end_the_job_by_itself():
    world = World()
    job_id = world.start()
    world.kill(job_id, signal=int(signal.SIGUSR1), batch_only=True)
    assert world.effects == (SignalJob(job_id, ("n1",), int(signal.SIGUSR1), batch_only=True),)
    assert world.state(job_id) is JobState.RUNNING


@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGSTOP, signal.SIGKILL])
def test_batch_signal_is_rejected_for_job_without_script(number):
    world = World()
    job_id = world.submit(response_host="10.0.0.9", response_port=4000)
    world.schedule()
    before = world.job(job_id)
    assert before.state is JobState.RUNNING and before.is_interactive
    assert rejection_code(world.kill(job_id, signal=int(number), batch_only=True)) is Refusal.JOB_SCRIPT_MISSING
    assert (world.job(job_id), world.effects) == (before, ())


def test_user_cannot_modify_another_users_job():
    world = World()
    job_id = world.submit()
    for reply in (world.kill(job_id, user=BOB), world.requeue(job_id, BOB)):
        assert rejection_code(reply) is Refusal.ACCESS_DENIED
    assert rejection_code(world.update(job_id, user=BOB, name="mine")) is Refusal.USER_ID_MISSING
    assert world.kill(job_id, user=ROOT) == Done()


def test_unknown_job_id_is_rejected():
    world = World()
    for reply in (world.kill(77), world.update(77, name="x"), world.requeue(77), world.kill("77_3")):
        assert rejection_code(reply) is Refusal.INVALID_JOB_ID


def test_a_requeued_job_runs_again():
    world = World()
    job_id = world.start()
    assert world.requeue(job_id) == Done()
    assert world.state(job_id) is JobState.PENDING
    assert world.schedule() == []
    world.finish_epilogs(job_id)
    assert world.schedule() == [job_id]
    assert world.job(job_id).restarts == 1


def test_no_requeue_and_pending_jobs_cannot_be_requeued():
    world = World()
    assert rejection_code(world.requeue(world.start(requeue=False))) is Refusal.DISABLED
    assert rejection_code(world.requeue(world.submit())) is Refusal.JOB_PENDING


def test_requeue_hold_sets_reason():
    world = World()
    job_id = world.start()
    world.requeue(job_id, hold=True)
    world.finish_epilogs(job_id)
    assert world.job(job_id).reason_text == "job requeued in held state"
    assert world.schedule() == []


def test_an_ended_job_can_be_requeued():
    world = World()
    job_id = world.start()
    world.end(job_id, 256)
    assert world.requeue(job_id) == Done()
    assert world.schedule() == [job_id]


def test_requeue_delay_applies_to_finished_job():
    world = World(settings=Settings(requeue_delay_s=121))
    job_id = world.start()
    world.end(job_id)
    world.requeue(job_id)
    assert (world.job(job_id).reason, world.job(job_id).eligible_s) == (Reason.BEGIN_TIME, world.now_s + 121)


def test_release_in_inactive_partition_applies_but_returns_error():
    world = World()
    job_id = world.submit(hold=True)
    world.do(c.UpdatePartition(now_s=1, user_id=ROOT, name="debug", state=PartitionState.INACTIVE))
    assert rejection_code(world.update(job_id, priority=UNLIMITED)) is Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE
    assert world.job(job_id).hold is None
    world.schedule()
    assert world.job(job_id).reason is Reason.PARTITION_INACTIVE


def test_update_that_applies_despite_error_also_applies_to_array_tasks():
    world = World()
    array, held = world.submit(array="0-3"), world.submit(array="0-3", hold=True)
    world.do(c.UpdatePartition(now_s=1, user_id=ROOT, name="debug", state=PartitionState.INACTIVE))
    assert rejection_code(world.update(f"{array}_[1-2]", priority=7)) is Refusal.PRIORITY_MAY_CHANGE
    assert rejection_code(world.update(f"{held}_1", priority=UNLIMITED)) is Refusal.REQUESTED_PART_CONFIG_UNAVAILABLE
    assert rejection_code(world.update(f"{held}_2", user=BOB, priority=UNLIMITED)) is Refusal.USER_ID_MISSING
    tasks = [job for _, job in sorted(world.cluster.jobs.items()) if job.array.task_id is not None]
    assert [(job.array.task_id, job.hold, job.priority == 7) for job in tasks] == [
        (1, None, True), (2, None, True), (1, None, False)
    ]  # fmt: skip


def test_held_job_skips_resource_check_at_submission():
    world = World()
    job_id = world.submit(hold=True, memory_per_node_mib=1 << 20)
    world.update(job_id, priority=UNLIMITED)
    assert world.schedule() == []
    assert world.job(job_id).reason is Reason.BAD_CONSTRAINTS
    assert world.submit_rejected(memory_per_node_mib=1 << 20) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert world.submit_rejected(hold=True, required_nodes="n77") is Refusal.INVALID_NODE_NAME


def test_strict_submit_rejects_oversized_job_and_unknown_dependency():
    world = World(nodes=2, cpus=2)
    for options in ({"min_nodes": 9, "min_cpus": 9}, {"min_nodes": 2, "partition": "long"}, {"num_tasks": 100}):
        assert isinstance(world.try_submit(**options), Submitted)
        assert world.submit_rejected(strict=True, **options) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
        assert isinstance(world.try_submit(strict=True, allow_oversized=True, **options), Submitted)
    assert isinstance(world.try_submit(dependency="afterok:99999"), Submitted)
    assert world.submit_rejected(strict=True, dependency="afterok:99999") is Refusal.DEPENDENCY


def test_error_for_missed_deadline_names_the_option_that_is_too_long():
    world = World()
    options = {"strict": True, "deadline_s": world.now_s + 600, "time_limit_min": 30}
    assert world.submit_rejected(**options) is Refusal.INVALID_TIME_LIMIT
    assert world.submit_rejected(time_min_min=20, **options) is Refusal.INVALID_TIME_MIN_LIMIT


def test_priority_cannot_be_set_on_held_job():
    world = World()
    job_id = world.submit(hold=True)
    for user in (ALICE, ROOT):
        assert rejection_code(world.update(job_id, user=user, priority=777)) is Refusal.JOB_HELD
    world.update(job_id, priority=UNLIMITED)
    assert world.update(job_id, user=ROOT, priority=777) == Done()


def test_held_job_reports_begin_time():
    world = World()
    job = world.job(world.submit(hold=True, begin_s=5000))
    assert (job.eligible_s, job.start_s, job.reason) == (5000, 5000, Reason.HELD_USER)


def test_a_user_may_change_a_nice_value_but_not_below_zero():
    world = World()
    job_id = world.submit(nice=7)
    assert world.update(job_id, nice=3) == Done()
    assert rejection_code(world.update(job_id, nice=-1)) is Refusal.ACCESS_DENIED
    assert world.update(job_id, user=ROOT, nice=-1) == Done()


def test_job_times_out():
    world = World()
    job_id = world.start(time_limit_min=5)
    assert world.job(job_id).end_s == world.now_s + 300
    world.do(c.ExpireJobs(now_s=1300, ids=(job_id,)))
    assert (world.state(job_id), world.job(job_id).reason) == (JobState.TIMEOUT, Reason.TIME_LIMIT)
    world.finish_epilogs(job_id)
    assert world.node("n1").used.cpus == 0


def test_a_user_may_lower_the_limit_of_a_running_job_but_not_raise_it():
    world = World()
    job_id = world.start(time_limit_min=10)
    assert world.update(job_id, time_limit_min=5) == Done()
    assert world.job(job_id).end_s == world.now_s + 300
    assert rejection_code(world.update(job_id, time_limit_min=20)) is Refusal.ACCESS_DENIED
    assert world.update(job_id, user=ROOT, time_limit_min=20) == Done()


def test_partition_can_be_updated_only_while_pending():
    world = World()
    job_id = world.submit()
    assert world.update(job_id, name="new", partitions=["long"], nice=5, comment="why") == Done()
    assert (world.job(job_id).partition, world.job(job_id).script.name) == ("long", "new")
    assert rejection_code(world.update(job_id, partitions=["nope"])) is Refusal.INVALID_PARTITION_NAME
    world.schedule()
    assert rejection_code(world.update(job_id, partitions=["debug"])) is Refusal.JOB_NOT_PENDING
    assert world.update(job_id, name="newer") == Done()


def test_a_begin_time_keeps_a_job_waiting():
    world = World()
    job_id = world.submit(begin_s=2000)
    assert (world.job(job_id).reason, world.schedule()) == (Reason.BEGIN_TIME, [])
    world.now_s = 2000
    world.do(c.WakeJobs(now_s=2000))
    assert world.schedule() == [job_id]


def test_failed_launch_requeues_job():
    world = World()
    job_id = world.submit()
    world.schedule()
    world.do(c.LaunchDone(now_s=1001, job_id=job_id, restarts=0, error="no such user"))
    world.finish_epilogs(job_id)
    world.now_s = 1001
    world.do(c.WakeJobs(now_s=1001))
    assert world.schedule() == [job_id]


def test_launch_failure_on_broken_node_drains_node_and_holds_job():
    world = World()
    job_id = world.submit()
    world.schedule()
    world.do(c.LaunchDone(now_s=1001, job_id=job_id, restarts=0, error="its spool is full", drain_node="n1"))
    assert (world.node("n1").reason, world.node("n1").is_schedulable) == ("its spool is full", False)
    world.finish_epilogs(job_id)
    assert (world.job(job_id).priority, world.job(job_id).reason_text) == (0, "launch failed requeued held")
    assert world.job(world.start()).node_names == ("n2",)


def test_launch_reply_from_earlier_run_is_ignored():
    world = World()
    job_id = world.start()
    world.requeue(job_id)
    world.finish_epilogs(job_id)
    world.schedule()
    before = world.job(job_id)
    world.do(c.LaunchDone(now_s=1001, job_id=job_id, restarts=0, error="late"))
    assert world.job(job_id) == before


def test_invalid_submissions_are_rejected():
    world = World()
    assert world.submit_rejected(partition="nope") is Refusal.INVALID_PARTITION_NAME
    assert world.submit_rejected(features="gpu") is Refusal.INVALID_FEATURE
    assert world.submit_rejected(array="9-1") is Refusal.INVALID_ARRAY
    assert world.submit_rejected(array="0-5000") is Refusal.INVALID_ARRAY
    assert world.submit_rejected(dependency="afterwards:1") is Refusal.DEPENDENCY
    assert world.submit_rejected(min_nodes=2, max_nodes=1) is Refusal.INVALID_NODE_COUNT
    assert world.submit_rejected(num_tasks=1, cpus_per_task=3, min_cpus=3) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    world.do(c.UpdatePartition(now_s=1000, user_id=ROOT, name="long", state=PartitionState.DRAIN))
    assert world.submit_rejected(partition="long") is Refusal.PARTITION_NOT_AVAIL
    assert not world.cluster.jobs


def test_down_partition_accepts_jobs_but_does_not_start_them():
    world = World()
    world.do(c.UpdatePartition(now_s=1000, user_id=ROOT, name="long", state=PartitionState.DOWN))
    job_id = world.submit(partition="long")
    assert world.schedule() == []
    assert world.job(job_id).reason is Reason.PARTITION_DOWN


def test_rejection_names_invalid_partition():
    reply = World().try_submit(partition="debug,nope")
    assert reply == Rejected(Refusal.INVALID_PARTITION_NAME, "invalid partition specified: nope")


def test_top_moves_job_ahead_of_owners_other_jobs():
    world = World()
    first, second = world.submit(hold=False), world.submit()
    assert (
        rejection_code(world.do(c.TopJobs(now_s=1000, user_id=ALICE, targets=(parse_job_target(second),))))
        is Refusal.ACCESS_DENIED
    )
    world.do(c.TopJobs(now_s=1000, user_id=ROOT, targets=(parse_job_target(second),)))
    assert world.job(second).priority > world.job(first).priority
    assert (world.job(first).spec.nice, world.job(second).spec.nice) == (1, -1)


def test_top_ignores_requeued_job_that_is_completing():
    world = World()
    job_id = world.start()
    world.requeue(job_id)
    before = world.job(job_id)
    world.do(c.TopJobs(now_s=1000, user_id=ROOT, targets=(parse_job_target(job_id),)))
    assert world.job(job_id) == before


def test_top_keeps_nice_within_32_bits():
    world = World()
    first, last = world.submit(), world.submit()
    world.update(last, priority=1)
    world.do(c.TopJobs(now_s=1000, user_id=ROOT, targets=(parse_job_target(last),)))
    assert world.job(last).priority > world.job(first).priority
    assert max(abs(world.job(job_id).spec.nice) for job_id in (first, last)) < 1 << 31


def test_purge_removes_only_finished_jobs():
    world = World()
    job_id = world.start()
    world.end(job_id)
    running = world.start()
    world.do(c.PurgeJobs(now_s=5000, ids=(job_id, running)))
    assert set(world.cluster.jobs) == {running}


def test_transition_table_covers_job_states():
    source_states = {state for state, _ in TRANSITIONS}
    assert {state for state in JobState if state not in source_states} == set()
    reachable, frontier = set(), {JobState.PENDING}
    while frontier:
        reachable |= frontier
        frontier = {after for (state, _), after in TRANSITIONS.items() if state in frontier} - reachable
    assert set(JobState) - reachable == {JobState.BOOT_FAIL}


def test_user_hold_does_not_replace_admin_hold():
    """Regression test: a user could convert the hold to a user hold and then release it."""
    world = World()
    job = world.submit()
    world.update(job, user=ROOT, priority=0, hold_kind="admin")
    assert world.update(job, priority=0, hold_kind="user") == Done()
    assert world.job(job).hold == "admin"
    assert rejection_code(world.update(job, priority=UNLIMITED)) is Refusal.ACCESS_DENIED
    assert world.update(job, user=ROOT, priority=UNLIMITED) == Done()
    assert world.schedule() == [job]


def test_job_in_deleted_partition_cannot_be_requeued():
    world = World()
    job = world.start(partition="long")
    world.end(job)
    world.do(c.DeletePartition(ROOT, "long", now_s=world.now_s))
    assert rejection_code(world.requeue(job)) is Refusal.DISABLED
