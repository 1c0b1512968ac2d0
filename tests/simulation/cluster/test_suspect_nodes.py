"""Tests of nodes that answer heartbeats but do not register, or register but do not answer."""

import pytest
from msgspec.structs import replace

from flurm.controller.agent.messages import TaskResults
from flurm.controller.agent.tasks import AgentTask, TaskKind, TaskResult
from flurm.controller.messages import NodeRequest
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.gres import Device, Grant
from flurm.core.records.tables import put_node
from flurm.otp import GenServer, NoReply, Ok
from tests.support.core.world import ROOT
from tests.support.simulation.suspect_nodes_helpers import NodeManagerHarness


class RelayingJobManager(GenServer):
    """A stand-in for the job manager that forwards a call to the node manager, which replies."""

    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        self.cast("flurm_node_manager", NodeRequest(request, sender))
        return NoReply(state)


def test_unreachable_node_is_marked_down_although_it_registers():
    harness = NodeManagerHarness()
    harness.responds = False
    assert harness.run_heartbeats(8, no_controller_contact=True) == [False] * 8
    assert (harness.node.state, harness.health_problem) == (
        NodeState.DOWN,
        "n1: the node daemon is running, but the controller cannot reach it (timed out)",
    )
    harness.responds = True
    harness.run_heartbeats(3, no_controller_contact=True)
    assert not harness.node.flags & NodeFlag.NO_RESPOND


@pytest.mark.parametrize("flags", [{"no_controller_contact": True}, {"startup": True}, {}])
def test_duplicate_daemon_does_not_requeue_jobs_of_node(flags):
    harness = NodeManagerHarness()
    assert all(harness.run_heartbeats(6, **flags, start_s=2, jobs=()))
    job = harness.core.cluster.jobs[harness.job_id]
    assert (job.state, job.restarts) == (JobState.RUNNING, 0)
    assert "a second daemon" in harness.health_problem


@pytest.mark.parametrize(
    ("responder_start_s", "responds", "expected"),
    [(1, True, Rejected(Refusal.DUPLICATE_JOB_ID)), (2, True, Done()), (1, False, Done())],
    ids=["another is at the address", "it is there itself", "nobody is"],
)
def test_daemon_is_ordered_to_kill_jobs_only_if_another_answers_for_node(responder_start_s, responds, expected):
    harness = NodeManagerHarness()
    harness.registration_fields, harness.responds = {"start_s": responder_start_s}, responds
    harness.system.spawn(RelayingJobManager, name="passing")
    assert harness.system.call("passing", harness.registration(start_s=2, no_controller_contact=True), 5) == expected


def test_duplicate_daemon_address_is_reported():
    harness = NodeManagerHarness()
    harness.run_heartbeats(2, no_controller_contact=True, sender="10.0.0.9", start_s=2, jobs=())
    assert "a second daemon at 10.0.0.9 is registering" in harness.health_problem


@pytest.mark.parametrize("boot_s", [0, 500])
def test_flurmd_jobs_left_to_slurmd_are_reported_unless_node_rebooted(boot_s):
    harness = NodeManagerHarness()
    harness.is_flurm = False
    harness.send_registration(startup=True, start_s=600, boot_s=boot_s, jobs=())
    harness.run_heartbeats(1)
    assert (f"cannot take over jobs started by flurmd (job {harness.job_id})" in harness.health_problem) is not bool(
        boot_s
    )


def test_jobs_missing_after_daemon_restart_are_requeued_once_confirmed():
    harness = NodeManagerHarness()
    harness.registration_fields = {"start_s": 2, "jobs": ()}
    assert harness.run_heartbeats(1, startup=True, **harness.registration_fields) == [True]
    assert (harness.core.cluster.jobs[harness.job_id].restarts, harness.health_problem) == (1, "")


def test_node_with_shorter_heartbeat_interval_is_not_suspect():
    harness = NodeManagerHarness()
    assert all(harness.run_heartbeats(45, no_controller_contact=True)) and not harness.health_problem


@pytest.mark.parametrize(("fields", "grace_heartbeats"), [({"no_controller_contact": True}, 3), ({}, 22)])
def test_node_that_responds_but_never_registers_gets_no_jobs(fields, grace_heartbeats):
    harness = NodeManagerHarness()
    harness.registers = False
    assert harness.run_heartbeats(grace_heartbeats + 30, **fields) == [True] * grace_heartbeats + [False] * 30
    assert "the node does not register" in harness.health_problem
    assert harness.core.cluster.jobs[harness.job_id].state is JobState.RUNNING
    harness.registers = True
    assert all(harness.run_heartbeats(3))


def test_slurmd_is_trusted_without_registration_as_by_slurmctld():
    harness = NodeManagerHarness(is_flurm=False)
    harness.registers = False
    assert all(harness.run_heartbeats(30))


@pytest.mark.parametrize("responds", [True, False])
def test_undelivered_launch_is_reported_if_heartbeats_succeed(responds):
    harness = NodeManagerHarness()
    harness.responds, harness.accepts_launches = responds, False
    job_id = harness.launch()
    harness.run_heartbeats(3)
    assert (f"not the launch of job {job_id}" in harness.health_problem) is responds


@pytest.mark.parametrize("is_flurm", [True, False])
def test_undelivered_launch_requeues_job_and_quarantines_node(is_flurm):
    harness = NodeManagerHarness(is_flurm=is_flurm)
    harness.accepts_launches, harness.registration_fields = False, {"jobs": (harness.job_id,)}
    job_id = harness.launch()
    assert harness.run_heartbeats(70) == [True] * 3 + [False] * 60 + [True] * 7
    jobs = harness.core.cluster.jobs
    assert (jobs[job_id].state, jobs[harness.job_id].state) == (JobState.PENDING, JobState.RUNNING)


@pytest.mark.parametrize("is_flurm", [True, False])
def test_launch_too_large_for_slow_link_does_not_quarantine_node(is_flurm):
    harness = NodeManagerHarness(is_flurm=is_flurm)
    harness.accepts_launches, harness.is_too_large, harness.registration_fields = (
        False,
        True,
        {"jobs": (harness.job_id,)},
    )
    job_id = harness.launch()
    assert all(harness.run_heartbeats(6))
    assert harness.core.cluster.jobs[job_id].state is JobState.PENDING
    assert f"too slow to send the node the script and environment of job {job_id}" in harness.health_problem


def harness_with_quarantined_node():
    harness = NodeManagerHarness()
    harness.accepts_launches, harness.registration_fields = False, {"jobs": (harness.job_id,)}
    harness.launch()
    assert not harness.run_heartbeats(5)[-1]
    return harness


@pytest.mark.parametrize(
    ("states", "user_id", "is_back"),
    [(["idle"], ROOT, True), (["drain", "resume"], ROOT, True), (["resume"], ROOT, False), (["idle"], 1001, False)],
)
def test_admin_can_return_quarantined_node_to_service(states, user_id, is_back):
    harness = harness_with_quarantined_node()
    assert "scontrol update nodename=n1 state=idle" in harness.health_problem
    for state in states:
        update = c.UpdateNode(
            user_id, "n1", state, reason="cable" if state == "drain" else None, now_s=harness.core.now_s
        )
        harness.system.cast("flurm_node_manager", NodeRequest(update, None))
        harness.run_heartbeats(1)
    assert harness.run_heartbeats(3) == [is_back] * 3


def test_confirmed_daemon_restart_lifts_quarantine():
    harness = harness_with_quarantined_node()
    harness.registration_fields = {"start_s": 2, "jobs": ()}
    harness.send_registration(startup=True, **harness.registration_fields)
    assert harness.run_heartbeats(3) == [True] * 3


def test_job_keeps_running_if_only_launch_reply_is_lost():
    harness = NodeManagerHarness()
    harness.accepts_launches = False
    job_id = harness.launch()
    assert all(harness.run_heartbeats(10)) and harness.core.cluster.jobs[job_id].restarts == 0


def test_future_node_returns_on_daemon_startup_but_not_on_silence():
    harness = NodeManagerHarness()
    harness.core.cluster = put_node(harness.core.cluster, harness.node.with_(state=NodeState.FUTURE))
    harness.system.env.published.cluster = harness.core.cluster
    harness.run_heartbeats(5, no_controller_contact=True)
    assert (harness.node.state, harness.health_problem) == (NodeState.FUTURE, "")
    assert harness.run_heartbeats(1, no_controller_contact=True, startup=True) == [True]


def test_node_with_changed_gpus_reregisters_once_they_are_free():
    harness = NodeManagerHarness()
    gpus = tuple(Device("gpu", index) for index in range(3))
    harness.core.do(harness.registration(reported_gres=gpus[:2]))
    harness.core.cluster = put_node(harness.core.cluster, harness.node.with_(used_gres=(Grant("gpu", 0, "", 1),)))
    harness.core.do(harness.registration(reported_gres=gpus))
    assert harness.node.flags & NodeFlag.INVALID_REG
    harness.core.cluster = put_node(harness.core.cluster, harness.node.with_(used_gres=()))
    harness.registration_fields = {"reported_gres": gpus}
    harness.run_heartbeats(2)
    assert (harness.node.reported_gres, harness.node.reason) == (gpus, None)


def late_launch(harness):
    """Launch a job a minute after its allocation, as after PrologSlurmctld or an outage.

    Return the job id and a node registration that does not list the job.
    """
    job_id = harness.launch()
    harness.system.settle()
    harness.core.do(c.LaunchDone(job_id, 0, now_s=harness.core.now_s))
    harness.system.env.published.cluster = harness.core.cluster
    registration = replace(harness.registration(jobs=(harness.job_id,)), since_s=harness.core.job(job_id).start_s + 60)
    return job_id, registration


@pytest.mark.parametrize(("after_s", "state"), [(0, JobState.RUNNING), (6, JobState.PENDING)])
def test_registration_racing_with_late_launch_does_not_requeue_job(after_s, state):
    harness = NodeManagerHarness(is_flurm=False)
    harness.registers = False
    job_id, registration = late_launch(harness)
    harness.system.sleep(after_s)
    harness.system.cast("flurm_node_manager", NodeRequest(registration, None))
    harness.run_heartbeats(1)
    assert harness.core.job(job_id).state is state


def test_heartbeat_drops_deleted_nodes():
    harness = NodeManagerHarness()
    harness.responds = False
    for name in ("n1", "gone"):
        missed = TaskResult(AgentTask(TaskKind.PING, name), 0, reached=False, done=False)
        harness.system.cast("flurm_node_manager", TaskResults([missed]))
    assert set(harness.system.call("flurm_node_manager", "status")["failures"]) == {"n1", "gone"}
    harness.run_heartbeats(1)
    assert set(harness.system.call("flurm_node_manager", "status")["failures"]) == {"n1"}


def idle_harness():
    harness = NodeManagerHarness()
    harness.core.end(harness.job_id)
    harness.core.finish_epilogs(harness.job_id)
    harness.system.env.published.cluster = harness.core.cluster
    return harness


def test_idle_node_registers_periodically_without_a_log_entry():
    harness = idle_harness()
    assert all(harness.run_heartbeats(45))
    assert (harness.committed, harness.health_problem) == (0, "")


def test_registration_that_changes_nothing_is_answered():
    harness = idle_harness()
    harness.system.spawn(RelayingJobManager, name="passing")
    assert harness.system.call("passing", harness.registration(), 5) == Done()


def test_idle_node_that_reports_a_change_is_logged():
    harness = idle_harness()
    harness.registration_fields = {"drain_reason": "broken"}
    harness.run_heartbeats(21)
    assert harness.node.flags & NodeFlag.DRAIN
