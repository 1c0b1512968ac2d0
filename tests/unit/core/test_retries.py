"""Tests for --retries, --max-failures, expedited and forced requeues, and the probes after a failure."""

import pytest

from flurm.accounting.events.jobs import job_events
from flurm.bridge.info.jobs import job_info
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.effects import Done, JobEnded, ProbeJobNodes
from flurm.core.jobs import expedite, runs
from flurm.core.jobs.lifecycle import OUT_OF_MEMORY
from flurm.core.nodes.failure_probes import PINGS, Probe
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobFlag, JobState, MailType, NodeState, Refusal
from flurm.core.records.fault_tolerance import FaultTolerance, RunCause
from flurm.core.records.nodes import NodeFacts
from flurm.core.recovery import outstanding_effects
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.slurm.state_names import format_job_state
from protocol.versions import Version
from tests.support.core.world import ALICE, ROOT, World, rejection_code, spec_and_script

EXIT_1, EXIT_75 = 1 << 8, 75 << 8


def make_world(nodes=3, cpus=1, **settings):
    return World(nodes=nodes, cpus=cpus, settings=Settings(default_memory_per_cpu_mib=10, **settings))


def retrying(retries=2, **options):
    return {"fault_tolerance": FaultTolerance(retries=retries, **options)}


def start_again(world, job_id):
    """Clean up the previous run, wait for the begin time and start the job. Return how long it waited."""
    for component in world.cluster.components_of(world.job(job_id)):
        world.finish_epilogs(component.id)
    waited_s = max(0, world.job(job_id).spec.begin_s - world.now_s)
    world.now_s += waited_s
    world.do(c.WakeJobs(now_s=world.now_s))
    assert job_id in world.schedule()
    return waited_s


def failure(world, job_id, cause):
    """Return the command that fails a job's run for this cause."""
    job, now_s = world.job(job_id), world.now_s
    return {
        "exit": c.BatchEnded(job_id, job.batch_host, EXIT_1, now_s=now_s),
        "oom": c.BatchEnded(job_id, job.batch_host, OUT_OF_MEMORY, now_s=now_s),
        "stall": c.BatchEnded(job_id, job.batch_host, 0, cause=RunCause.STALL, now_s=now_s),
        "timeout": c.ExpireJobs((job_id,), now_s=now_s),
        "node-failure": c.NodesMissing((job.batch_host,), down=True, now_s=now_s),
    }[cause]


def fail_with_probe(world, job_id):
    return world.do(failure(world, job_id, "exit").with_(probe_nodes=True))


def start_hetjob(world, **options):
    follower = c.SubmitJob(now_s=world.now_s, **spec_and_script(user_id=ALICE))
    world.do(c.SubmitJob(now_s=world.now_s, other_components=(follower,), **spec_and_script(user_id=ALICE, **options)))
    return world.schedule()


STATES = {
    "exit": JobState.FAILED,
    "oom": JobState.OUT_OF_MEMORY,
    "stall": JobState.FAILED,
    "timeout": JobState.TIMEOUT,
    "node-failure": JobState.NODE_FAIL,
}


@pytest.mark.parametrize("cause", STATES)
def test_job_ends_when_its_retries_are_used_up(cause):
    world = make_world()
    job_id = world.start(**retrying(retry_on=(cause,)))
    for _ in range(2):
        world.do(failure(world, job_id, cause))
        start_again(world, job_id)
    world.do(failure(world, job_id, cause))
    assert world.state(job_id) is STATES[cause]
    assert [(run.number, run.cause) for run in world.job(job_id).runs] == [(0, cause), (1, cause), (2, cause)]


@pytest.mark.parametrize("cause", STATES)
def test_retried_run_is_accounted_with_its_own_state(cause):
    world = make_world()
    job_id = world.start(**retrying(retry_on=(cause,)))
    change = apply_tracked(world.cluster, failure(world, job_id, cause))
    events = job_events(world.job(job_id), change.outcome.cluster.jobs[job_id], change)
    assert [record.job_state for _, record in events] == [STATES[cause], JobState.PENDING]


@pytest.mark.parametrize("cause", STATES)
def test_timeout_and_oom_are_not_retried_by_default(cause):
    world = make_world()
    job_id = world.start(**retrying())
    world.do(failure(world, job_id, cause))
    assert world.state(job_id).is_finished == (cause in ("timeout", "oom"))


@pytest.mark.parametrize(("status", "is_retried"), [(EXIT_75, True), (EXIT_1, False), (9, False), (0, False)])
def test_only_listed_exit_codes_are_retried(status, is_retried):
    world = make_world()
    job_id = world.start(**retrying(retry_on=("75", "9")))
    world.end(job_id, status)
    assert world.job(job_id).is_pending == is_retried


def test_timeout_that_the_node_enforced_overrides_the_exit_status():
    world = make_world()
    job_id = world.start()
    world.do(c.BatchEnded(job_id, "n1", 0, cause=RunCause.TIMEOUT, now_s=world.now_s))
    assert world.state(job_id) is JobState.TIMEOUT


def test_requeues_by_slurm_rules_use_no_retry():
    world = make_world(requeue_exit=(75,))
    job_id = world.start(**retrying(retry_on=("exit",)))
    world.do(failure(world, job_id, "node-failure"))
    start_again(world, job_id)
    world.end(job_id, EXIT_75)
    start_again(world, job_id)
    world.requeue(job_id)
    assert (world.job(job_id).restarts, world.job(job_id).retries_used) == (3, 0)


def test_requeue_of_a_finished_job_restores_its_retries():
    world = make_world()
    job_id = world.start(**retrying(1))
    world.end(job_id, EXIT_1)
    start_again(world, job_id)
    world.end(job_id, EXIT_1)
    world.requeue(job_id)
    assert world.job(job_id).retries_used == 0


def test_delay_doubles_up_to_a_cap_and_resets_after_a_long_run():
    world = make_world()
    job_id, delays = world.start(**retrying(20)), []
    for ran_s in (*[0] * 12, 600, 0):
        world.now_s += ran_s
        world.end(job_id, EXIT_1)
        delays.append(start_again(world, job_id))
    assert delays == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300, 1, 1]
    assert len(world.job(job_id).runs) == runs.MAX_RUNS


@pytest.mark.parametrize(("settings", "expected_s"), [({}, 1), ({"prolog_repeats_from": 1}, 121)])
def test_retry_waits_as_long_as_slurmd_needs(settings, expected_s):
    world = make_world(**settings)
    job_id = world.start(**retrying(retry_delay_s=0))
    world.end(job_id, EXIT_1)
    assert start_again(world, job_id) == expected_s


def test_retry_keeps_its_queue_position_and_age():
    world = make_world(nodes=1)
    job_id = world.start(**retrying())
    before = world.job(job_id)
    world.submit()
    world.now_s += 100
    world.end(job_id, EXIT_1)
    start_again(world, job_id)
    assert (world.job(job_id).priority, world.job(job_id).eligible_s) == (before.priority, before.eligible_s)


def test_dependents_and_mail_see_only_the_final_result():
    world = make_world(mail_program="/bin/mail")
    job_id = world.start(**retrying(1), mail_type=int(MailType.FAIL | MailType.END), mail_user="alice")
    dependent = world.submit(dependency=f"afternotok:{job_id}")
    world.do(failure(world, job_id, "exit"))
    assert not any(isinstance(effect, JobEnded) for effect in world.effects)
    start_again(world, job_id)
    assert (world.state(dependent), len(world.cluster.programs)) == (JobState.PENDING, 0)
    world.end(job_id, EXIT_1)
    assert (world.schedule(), len(world.cluster.programs)) == ([dependent], 1)


@pytest.mark.parametrize("options", [{}, {"batch_only": True}, {"steps_only": True}, {"whole_job": True}])
@pytest.mark.parametrize("moment", ["run", "probe", "delay"])
def test_sigkill_is_never_retried(options, moment):
    world = make_world()
    job_id = world.start(min_nodes=2, **retrying())
    if moment == "probe":
        fail_with_probe(world, job_id)
    elif moment == "delay":
        world.end(job_id, EXIT_1)
    world.kill(job_id, signal=9, **options)
    world.do(c.BatchEnded(job_id, "n1", 9, probe_nodes=True, now_s=world.now_s))
    world.do(c.NodesProbed(job_id, 0, ("n2",), now_s=world.now_s))
    assert world.state(job_id).is_finished


def test_failed_launch_is_held_only_after_the_last_retry():
    world = make_world()
    job_id = world.start(**retrying(1))
    world.requeue(job_id, ROOT, launch_failed=True, hold=True)
    start_again(world, job_id)
    world.requeue(job_id, ROOT, launch_failed=True, hold=True)
    assert world.job(job_id).hold == "user"


@pytest.mark.parametrize(("component", "cause"), [(0, "exit"), (0, "timeout"), (1, "node-failure")])
def test_hetjob_components_share_the_retries_of_their_leader(component, cause):
    world = make_world()
    ids = start_hetjob(world, **retrying(1, retry_on=(cause,)))
    world.do(failure(world, ids[component], cause))
    start_again(world, ids[0])
    assert [(world.job(i).retries_used, world.job(i).runs[0].cause) for i in ids] == [(1, cause)] * 2
    world.do(failure(world, ids[component], cause))
    assert [world.state(i) for i in ids] == [STATES[cause]] * 2


@pytest.mark.parametrize("order", [1, -1])
def test_hetjob_is_retried_when_all_components_time_out(order):
    world = make_world()
    ids = start_hetjob(world, **retrying(retry_on=("timeout",)))
    world.do(c.ExpireJobs(tuple(ids[::order]), recheck_expiry=True, now_s=world.now_s + 3600))
    assert [(world.state(i), world.job(i).retries_used) for i in ids] == [(JobState.PENDING, 1)] * 2


def test_max_failures_cancels_running_and_pending_tasks():
    world = make_world(nodes=4)
    array_id = world.submit(array="0-9", fault_tolerance=FaultTolerance(max_failures=2))
    first, cancelled, second, running = world.schedule()
    world.end(first, EXIT_1)
    world.kill(cancelled)
    assert world.state(array_id) is JobState.PENDING
    world.do(failure(world, second, "timeout"))
    assert {(world.state(i), world.job(i).reason_text) for i in (running, array_id)} == {
        (JobState.CANCELLED, "ArrayMaxFailures")
    }


def test_max_failures_counts_a_task_only_after_its_last_retry():
    world = make_world(nodes=1)
    array_id = world.submit(array="0-9", **retrying(1, max_failures=1))
    (task,) = world.schedule()
    world.end(task, EXIT_1)
    start_again(world, task)
    world.end(task, EXIT_1)
    assert (world.state(task), world.state(array_id)) == (JobState.FAILED, JobState.CANCELLED)


def test_failure_waits_for_the_probe_whatever_else_arrives():
    world = make_world()
    job_id = world.start(min_nodes=2)
    fail_with_probe(world, job_id)
    assert world.effects == outstanding_effects(world.cluster) == (ProbeJobNodes(job_id),)
    assert rejection_code(fail_with_probe(world, job_id)) is Refusal.ALREADY_DONE
    world.now_s += 3600
    world.do(c.LaunchDone(job_id, 0, now_s=world.now_s))
    world.register("n1", since_s=world.now_s)
    world.do(c.ExpireJobs((job_id,), recheck_expiry=True, now_s=world.now_s))
    world.do(c.NodesProbed(job_id, 1, now_s=world.now_s))
    assert world.state(job_id) is JobState.RUNNING
    world.do(c.NodesProbed(job_id, 0, now_s=world.now_s))
    assert (world.state(job_id), world.job(job_id).exit_status) == (JobState.FAILED, EXIT_1)


@pytest.mark.parametrize("fault", ["silent", "rebooted"])
@pytest.mark.parametrize(("requeue", "state"), [(True, JobState.PENDING), (False, JobState.NODE_FAIL)])
def test_dead_node_turns_a_failure_into_a_node_failure(fault, requeue, state):
    world = make_world()
    job_id = world.start(min_nodes=2, requeue=requeue)
    fail_with_probe(world, job_id)
    world.do(c.NodesProbed(job_id, 0, now_s=world.now_s, **{fault: ("n2",)}))
    job = world.job(job_id)
    assert (job.state, job.runs[0].cause, job.runs[0].failed_nodes) == (state, RunCause.NODE_FAILURE, ("n2",))
    assert world.cluster.names_in(job.completing) == (["n1"] if fault == "silent" else ["n1", "n2"])


def test_probe_leaves_other_jobs_of_a_silent_node_running():
    world = make_world(nodes=2, cpus=2)
    job_id, other = world.start(min_nodes=2), world.start(min_nodes=2)
    fail_with_probe(world, job_id)
    world.do(c.NodesProbed(job_id, 0, ("n2",), now_s=world.now_s))
    node = world.node("n2")
    assert (world.state(other), node.state, node.lost) == (JobState.RUNNING, NodeState.IDLE, (job_id,))


def test_probe_covers_all_components_of_a_hetjob():
    world = make_world()
    leader, follower = start_hetjob(world)
    fail_with_probe(world, leader)
    world.do(c.NodesProbed(leader, 0, world.job(follower).node_names, now_s=world.now_s))
    assert world.job(follower).is_pending


def test_retry_does_not_wait_for_a_node_that_dies_during_cleanup():
    world = make_world()
    job_id = world.start(**retrying())
    world.do(failure(world, job_id, "exit"))
    world.do(c.NodesProbed(job_id, 0, ("n1",), now_s=world.now_s))
    assert world.job(job_id).is_pending


def test_node_is_silent_only_after_it_has_missed_every_ping():
    world = make_world(nodes=4)
    job_id = world.start(min_nodes=4)
    fail_with_probe(world, job_id)
    booted = NodeFacts(cpus=1, real_memory_mib=1000, boot_s=world.now_s + 9, daemon_start_s=world.now_s + 9)
    world.do(c.RegisterNode("n4", booted, now_s=world.now_s + 9))
    probe = Probe(job_id, 0, {"n2": 0, "n3": 0})
    for number in range(1, PINGS + 1):
        assert not probe.is_decided
        probe.record("n2", is_answered=False)
        probe.record("n3", is_answered=number == PINGS)
    assert probe.is_decided
    assert probe.verdict(world.cluster, 0) == c.NodesProbed(job_id, 0, ("n2",), ("n4",), now_s=0)


@pytest.mark.parametrize("is_finished", [False, True])
def test_expedited_requeue_overtakes_the_queue_without_the_requeue_delay(is_finished):
    world = make_world(nodes=1)
    world.submit(begin_s=world.now_s + 1)
    job_id = world.start(bit_flags=expedite.EXPEDITED_REQUEUE)
    world.now_s += 1
    if is_finished:
        world.end(job_id)
    world.requeue(job_id)
    assert start_again(world, job_id) <= 1


@pytest.mark.parametrize("epilog_status", [0, 1])
def test_failed_job_is_expedited_if_an_epilog_fails_and_otherwise_held(epilog_status):
    world = make_world()
    job_id = world.start(bit_flags=expedite.EXPEDITED_REQUEUE)
    world.do(failure(world, job_id, "exit"))
    world.do(c.EpilogDone(job_id, "n1", return_code=epilog_status, now_s=world.now_s))
    job = world.job(job_id)
    expected = (True, JobFlag.NONE) if epilog_status else (False, JobFlag.REQUEUE_HOLD)
    assert (expedite.is_expediting(job), job.flags) == expected


def test_expedited_requeue_keeps_an_administrator_hold():
    world = make_world()
    job_id = world.start(bit_flags=expedite.EXPEDITED_REQUEUE)
    world.update(job_id, ROOT, priority=0)
    world.do(failure(world, job_id, "exit"))
    world.do(c.EpilogDone(job_id, "n1", return_code=1, now_s=world.now_s))
    assert (world.job(job_id).priority, world.job(job_id).hold) == (0, "admin")


@pytest.mark.old_machine_version
def test_version_4_neither_expedites_nor_records_runs():
    world = World(begin=Cluster(machine_version=4))
    job_id = world.start(bit_flags=expedite.EXPEDITED_REQUEUE)
    world.end(job_id, EXIT_1)
    assert (world.state(job_id), world.job(job_id).runs) == (JobState.FAILED, ())


def test_forced_requeue_overrides_no_requeue():
    world = make_world()
    job_id = world.start(requeue=False)
    assert rejection_code(world.requeue(job_id, ROOT, launch_failed=True)) is Refusal.DISABLED
    assert world.requeue(job_id, ROOT, launch_failed=True, is_forced=True) == Done()


@pytest.mark.parametrize(("version", "shown"), [(Version.V24_11, "PENDING"), (Version.V25_11, "EXPEDITING")])
def test_expediting_is_shown_only_to_clients_that_know_the_state(version, shown):
    world = make_world()
    job_id = world.start(bit_flags=expedite.EXPEDITED_REQUEUE)
    world.do(failure(world, job_id, "node-failure"))
    assert format_job_state(job_info(world.cluster, world.job(job_id), version, 0, str).job_state) == shown


def test_failed_launch_ends_the_priority_of_an_earlier_expedited_requeue():
    world = make_world(nodes=1)
    job_id, other = world.start(bit_flags=expedite.EXPEDITED_REQUEUE), world.submit()
    world.requeue(job_id)
    start_again(world, job_id)
    world.requeue(job_id, ROOT, launch_failed=True)
    assert 0 < world.job(job_id).priority < world.job(other).priority


def test_cancelling_and_requeueing_a_pending_job_does_not_expedite_it():
    world = make_world()
    world.kill(job_id := world.submit(bit_flags=expedite.EXPEDITED_REQUEUE))
    assert world.requeue(job_id) == Done()
    assert not expedite.is_expediting(world.job(job_id))


def test_node_failure_of_a_hetjob_is_recorded_only_on_the_failed_node():
    world = make_world()
    world.do(failure(world, start_hetjob(world, **retrying())[1], "node-failure"))
    assert list(world.cluster.node_failures) == ["n2"]


def test_failed_hetjob_is_no_evidence_against_a_single_node():
    world = make_world()
    world.do(failure(world, start_hetjob(world, **retrying())[0], "exit").with_(is_cleaned_up=True))
    assert [each.node_count for [each] in world.cluster.node_failures.values()] == [2, 2]


def test_wide_job_remembers_fewer_runs_and_still_backs_off():
    width = runs.MAX_NODE_NAMES // (runs.MIN_RUNS + 1) + 1
    world = make_world(nodes=width)
    job_id = world.start(min_nodes=width, **retrying(9))
    for _ in range(4):
        world.do(failure(world, job_id, "exit"))
        start_again(world, job_id)
    world.do(failure(world, job_id, "exit"))
    job = world.job(job_id)
    assert ([run.number for run in job.runs], job.spec.begin_s - world.now_s) == ([2, 3, 4], 16)


def test_why_follows_a_failed_job_from_its_probe_to_its_end():
    world = make_world()
    fail_with_probe(world, job_id := world.start(min_nodes=2))

    def why():
        return explain_pending(world.cluster, world.job(job_id), {}, world.now_s)

    assert "checking whether one of its nodes is dead" in why()
    world.do(c.NodesProbed(job_id, 0, now_s=world.now_s))
    assert why().startswith("Job 1 has ended as FAILED and is still COMPLETING: ")
    world.finish_epilogs(job_id)
    assert why() == "Job 1 has ended as FAILED."
