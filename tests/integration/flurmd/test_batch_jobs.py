"""Tests of flurmd's registration and batch job RPCs, from the controller's side."""

import signal
import time

import pytest

from flurm.node.daemon.signal_requests import MAX_NOTICE_LENGTH
from protocol.constants import JobState, KillFlag, MessageType
from protocol.errno import Errno
from protocol.messages.job_control import JobNotify
from protocol.messages.launch import SignalTasks, SuspendStep
from protocol.messages.nodes import PingResponse
from protocol.versions import Version
from tests.support.flurmd.cluster import USER
from tests.support.flurmd.fake_controller import BATCH_STEP, TIMEOUT_S, kill_request, launch_request, make_step_id
from tests.thorough import thorough_only

WAIT_FOR_USR1 = "trap 'echo got USR1; exit 7' USR1; echo ready > up; while :; do sleep 0.05; done"
IGNORE_SIGTERM = "trap '' TERM; echo ready > up; while :; do sleep 0.05; done"


def launch_until_ready(cluster, job_id, script, **changes):
    """Launch a script and wait until it writes to the FIFO `up`."""
    pipe = cluster.fifo("up")
    assert cluster.launch(job_id, script, **changes) == 0
    pipe.read_text()


def test_a_node_registers_with_its_configured_size(cluster):
    registration = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record
    assert (registration.node_name, registration.cpus, registration.real_memory) == ("n1", 2, 512)


@thorough_only
def test_a_ping_is_answered_in_its_version_and_with_a_credential(cluster):
    response = cluster.node.call(MessageType.REQUEST_PING, version=0x2700)
    assert response.frame.version == 0x2700
    assert response.frame.auth is not None
    assert isinstance(response.body, PingResponse)


@thorough_only
def test_registration_on_request_lists_running_steps(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    response = cluster.node.call(MessageType.REQUEST_NODE_REGISTRATION_STATUS)
    assert isinstance(response.body, PingResponse)
    registration = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record
    assert [(step.job_id, step.step_id) for step in registration.step_id] == [(7, BATCH_STEP)]


def test_a_batch_job_runs_and_its_exit_code_is_reported(cluster):
    assert cluster.launch(7, "echo hello; exit 3") == 0
    ended = cluster.wait_for_completion(7)
    assert (ended.job_rc, ended.slurm_rc, ended.node_name) == (3 << 8, 0, "n1")
    assert cluster.output(7) == "hello\n"


def test_launch_with_identity_other_than_credential_is_rejected(cluster):
    record = launch_request(7, "id", str(cluster.work), USER.pw_uid, USER.pw_gid)
    record.gid = 0
    response = cluster.node.call(MessageType.REQUEST_BATCH_JOB_LAUNCH, record, version=Version.V22_05)
    assert response.body.return_code == Errno.ESLURMD_INVALID_JOB_CREDENTIAL


@thorough_only
def test_a_launch_that_arrives_twice_runs_once(cluster):
    launch_until_ready(cluster, 7, "echo ran >> count; echo ready > up; exit 4")
    assert cluster.launch(7, "echo ran >> count") == 0
    assert cluster.wait_for_completion(7).job_rc == 4 << 8
    assert cluster.launch(7, "echo ran >> count") == 0
    assert cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7)) in (0, 4002)
    assert cluster.launch(7, "echo ran >> count") in (0, 4008)  # 4008 (revoked) if termination is still in progress.
    assert cluster.launch(8, "true") == 0
    cluster.wait_for_completion(8)
    assert (cluster.work / "count").read_text() == "ran\n"


@thorough_only
def test_a_requeued_job_runs_again(cluster):
    cluster.launch(7, "exit 1")
    assert cluster.wait_for_completion(7).job_rc == 1 << 8
    cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7, ago_s=1))
    assert cluster.launch(7, "exit 2", restarts=1) == 0
    assert cluster.wait_for_completion(7).job_rc == 2 << 8


@thorough_only
def test_launch_not_newer_than_job_termination_is_rejected(cluster):
    cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7, ago_s=-60))
    assert cluster.launch(7, "echo ran > proof") == Errno.ESLURMD_CREDENTIAL_REVOKED
    assert not (cluster.work / "proof").exists()


@thorough_only
@pytest.mark.parametrize(("state", "restart_count"), [(JobState.PENDING, 1), (JobState.FAILED, 0)])
def test_new_run_launches_after_clock_is_set_back_but_old_run_does_not(cluster, state, restart_count):
    request = kill_request(7, state, ago_s=-3600)
    request.has_slurm_cred, request.slurm_cred = (
        1,
        launch_request(7, "", "/", USER.pw_uid, USER.pw_gid, restarts=restart_count).cred,
    )
    cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, request)
    assert cluster.launch(7, "exit 1") == Errno.ESLURMD_CREDENTIAL_REVOKED
    assert cluster.launch(7, "exit 2", restarts=1) == 0
    assert cluster.wait_for_completion(7).job_rc == 2 << 8


@thorough_only
@pytest.mark.parametrize(("started_ago_s", "expected_rc"), [(60, Errno.ESLURMD_CREDENTIAL_REVOKED), (0, 0)])
def test_stale_launch_is_rejected_but_new_job_with_same_id_runs(cluster, started_ago_s, expected_rc):
    request = kill_request(7, ago_s=30)
    request.has_slurm_cred, request.slurm_cred = 1, launch_request(7, "", "/", USER.pw_uid, USER.pw_gid).cred
    request.job_state = JobState.CANCELLED
    cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, request)
    assert cluster.launch(7, "true", start_s=int(time.time()) - started_ago_s) == expected_rc


@thorough_only
def test_terminating_finished_job_returns_already_complete(cluster):
    cluster.launch(7, "true")
    cluster.wait_for_completion(7)
    deadline_s = time.monotonic() + TIMEOUT_S
    while (return_code := cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7))) == 0:
        assert time.monotonic() < deadline_s  # The completion has not been acknowledged yet.
    assert return_code == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE


def test_a_signal_reaches_the_batch_script(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    request = SignalTasks(make_step_id(7, BATCH_STEP), KillFlag.JOB_BATCH, signal.SIGUSR1)
    assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, request) == 0
    assert cluster.wait_for_completion(7).job_rc == 7 << 8
    assert cluster.output(7) == "got USR1\n"


@thorough_only
def test_a_signal_for_the_steps_of_a_job_does_not_reach_its_script(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, SignalTasks(make_step_id(7), 0, signal.SIGKILL)) == 0
    full = SignalTasks(make_step_id(7), KillFlag.FULL_JOB, signal.SIGUSR1)
    assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, full) == 0
    assert cluster.wait_for_completion(7).job_rc == 7 << 8


@thorough_only
def test_signal_to_unknown_job_is_rejected(cluster):
    request = SignalTasks(make_step_id(99, BATCH_STEP), KillFlag.JOB_BATCH, signal.SIGUSR1)
    assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, request) == Errno.ESLURM_INVALID_JOB_ID


def test_a_terminated_job_ends_and_the_epilog_follows_its_exit_status(cluster):
    launch_until_ready(cluster, 7, "echo ready > up; sleep 600")
    assert cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7)) == 0
    assert cluster.wait_for_completion(7).job_rc == signal.SIGTERM
    assert cluster.controller.wait_for(MessageType.MESSAGE_EPILOG_COMPLETE, 7).record.node_name == "n1"
    assert "flurm: *** JOB 7 ON n1 CANCELLED AT 20" in cluster.output(7)


@thorough_only
def test_timed_out_job_is_killed_after_grace_period_with_notice(cluster):
    launch_until_ready(cluster, 7, IGNORE_SIGTERM)
    assert cluster.node.call_rc(MessageType.REQUEST_KILL_TIMELIMIT, kill_request(7)) == 0
    assert cluster.wait_for_completion(7).job_rc == signal.SIGKILL
    assert cluster.output(7).endswith(" DUE TO TIME LIMIT ***\n")


@thorough_only
def test_an_aborted_job_is_killed_at_once(cluster):
    launch_until_ready(cluster, 7, IGNORE_SIGTERM)
    assert cluster.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7)) == 0
    assert cluster.wait_for_completion(7).job_rc == signal.SIGKILL


@thorough_only
def test_requeued_job_gets_requeue_notice(cluster):
    launch_until_ready(cluster, 7, "echo ready > up; sleep 600")
    assert cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7, JobState.PENDING)) == 0
    cluster.wait_for_completion(7)
    assert cluster.output(7).endswith(" DUE TO JOB REQUEUE ***\n")


@thorough_only
def test_a_message_to_a_job_appears_in_its_output(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    request = JobNotify(step_id=make_step_id(7), message="hello there\udce9")
    assert cluster.node.call_rc(MessageType.REQUEST_JOB_NOTIFY, request) == 0
    cluster.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7))
    cluster.wait_for_completion(7)
    assert cluster.output(7).startswith("slurmstepd: error: hello there\N{REPLACEMENT CHARACTER}\n")


@thorough_only
def test_huge_notification_is_truncated_and_does_not_block_termination(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    request = JobNotify(step_id=make_step_id(7), message="x" * (20 << 20))
    assert cluster.node.call_rc(MessageType.REQUEST_JOB_NOTIFY, request) == 0
    cluster.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7))
    assert cluster.wait_for_completion(7).job_rc == signal.SIGKILL
    assert cluster.output(7).startswith(f"slurmstepd: error: {'x' * MAX_NOTICE_LENGTH}\n")


@thorough_only
def test_suspended_job_continues_after_resume(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    assert cluster.node.call_rc(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=0)) == 0
    assert cluster.node.call_rc(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=1)) == 0
    usr1 = SignalTasks(make_step_id(7, BATCH_STEP), KillFlag.JOB_BATCH, signal.SIGUSR1)
    cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, usr1)
    assert cluster.wait_for_completion(7).job_rc == 7 << 8


@thorough_only
def test_a_job_for_another_node_is_refused(cluster):
    assert cluster.launch(7, "true", nodes="n2") == Errno.ESLURMD_INVALID_JOB_CREDENTIAL


@thorough_only
def test_step_stat_reports_usage_of_running_job(cluster):
    launch_until_ready(cluster, 7, WAIT_FOR_USR1)
    stat = cluster.node.call(MessageType.REQUEST_JOB_STEP_STAT, make_step_id(7, BATCH_STEP)).body
    assert (stat.num_tasks, stat.step_pids.node_name) == (1, "n1")
    assert stat.jobacct.tres_usage_in_max[1] > 0
    assert stat.step_pids.pid


@thorough_only
def test_step_stat_of_unknown_job_is_rejected(cluster):
    assert (
        cluster.node.call_rc(MessageType.REQUEST_JOB_STEP_STAT, make_step_id(99, BATCH_STEP))
        == Errno.ESLURM_INVALID_JOB_ID
    )


@pytest.mark.keys("PropagatePrioProcess")
@thorough_only
def test_nice_value_and_rlimits_propagate_as_configured(stopped_cluster):
    cluster = stopped_cluster
    settings = 'propagate_prio_process = 1\npropagate_resource_limits_except = "nofile"\n'
    cluster.config.write_text(cluster.config.read_text() + settings)
    cluster.start()
    environment = ["PATH=/usr/bin:/bin", "SLURM_PRIO_PROCESS=19", "SLURM_RLIMIT_NOFILE=77", "SLURM_RLIMIT_CPU=500"]
    cluster.launch(1, "nice; ulimit -St; ulimit -Sn", std_out=str(cluster.work / "log"), environment=environment)
    cluster.wait_for_completion(1)
    nice, seconds, files = (cluster.work / "log").read_text().split()
    assert (nice, seconds) == ("19", "500") and files != "77"


@thorough_only
@pytest.mark.keys("JobFileAppend")
@pytest.mark.parametrize(("append", "expected"), [("false", "second\n"), ("true", "first\nsecond\n")])
def test_job_file_append_sets_default_open_mode(stopped_cluster, append, expected):
    cluster = stopped_cluster
    cluster.config.write_text(f"{cluster.config.read_text()}job_file_append = {append}\n")
    cluster.start()
    for job_id, text in ((1, "first"), (2, "second")):
        cluster.launch(job_id, f"echo {text}", std_out=str(cluster.work / "log"))
        cluster.wait_for_completion(job_id)
    assert (cluster.work / "log").read_text() == expected


@pytest.mark.keys("VSizeFactor")
@thorough_only
def test_vsize_factor_limits_the_address_space_of_a_job(stopped_cluster):
    cluster = stopped_cluster
    cluster.config.write_text(f"{cluster.config.read_text()}vsize_factor = 150\n")
    cluster.start()
    cluster.launch(1, "ulimit -Hv; ulimit -Hm", std_out=str(cluster.work / "log"), memory_mib=200)
    cluster.wait_for_completion(1)
    assert (cluster.work / "log").read_text().split() == ["307200", "204800"]
