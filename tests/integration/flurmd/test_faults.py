"""Tests of flurmd when it, its controllers or its peers fail."""

import os
import signal
import subprocess
import time

import pytest

from flurm.net import rpc
from flurm.node import spool
from protocol.auth import Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages.config import ShutdownRequest
from protocol.messages.nodes import SlurmdStatus
from protocol.messages.replies import ReturnCode
from protocol.versions import Version
from tests.support.flurmd.cluster import FlurmdCluster
from tests.support.flurmd.fake_controller import TIMEOUT_S, FakeController, NodeClient, kill_request
from tests.thorough import thorough_only


def test_job_survives_daemon_kill_and_exit_status_is_reported(cluster):
    ready, gate = cluster.fifo("up"), cluster.fifo("go")
    cluster.launch(7, "echo ready > up; cat go; exit 9")
    ready.read_text()
    cluster.stop(signal.SIGKILL)
    cluster.start()
    gate.write_text("on\n")
    assert cluster.wait_for_completion(7).job_rc == 9 << 8
    assert cluster.output(7) == "on\n"


@thorough_only
def test_job_that_ended_while_daemon_was_down_is_reported_before_epilog(cluster):
    ready, gate, finished = (cluster.fifo(name) for name in ("up", "go", "over"))
    cluster.launch(7, "echo ready > up; cat go; echo bye > over; exit 9")
    ready.read_text()
    cluster.stop(signal.SIGKILL)
    gate.write_text("on\n")
    finished.read_text()
    cluster.start()
    assert cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7)) in (
        0,
        Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE,
    )
    assert cluster.wait_for_completion(7).job_rc == 9 << 8


@thorough_only
@pytest.mark.parametrize(
    "damage",
    [None, pytest.param("empty files", marks=thorough_only), pytest.param("a clock behind", marks=thorough_only)],
)
def test_job_lost_with_node_is_left_out_of_registration_and_not_completed(cluster, damage):
    ready = cluster.fifo("up")
    cluster.launch(7, "echo ready > up; sleep 1000")
    ready.read_text()
    cluster.stop(signal.SIGKILL)
    [entry] = (cluster.directory / "spool").glob("job*.batch")
    os.kill(spool.read_record(entry, spool.STARTED)["manager_pid"], signal.SIGKILL)
    started = spool.read_record(entry, spool.STARTED)
    if damage:
        os.killpg(os.getpgid(started["script_pid"]), signal.SIGKILL)
    if damage == "empty files":
        for name in (spool.PLAN, spool.STARTED):
            (entry / name).write_bytes(b"")
    elif damage:
        spool.write_record(entry, spool.STARTED, started | {"boot": "the last", "started_s": time.time() + 1800})
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.start()
    assert cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record.step_id == []
    assert (
        cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7))
        == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
    )
    assert not entry.exists() and not list(entry.parent.glob("n1_7.*"))
    assert not cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)


@thorough_only
def test_reconfigure_logs_that_key_change_needs_restart(cluster):
    cluster.key.write_bytes(os.urandom(64))
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.process.send_signal(signal.SIGHUP)
    deadline_s = time.monotonic() + TIMEOUT_S
    while "reconfigured" not in (log_text := cluster.log.read_text()):
        assert time.monotonic() < deadline_s, log_text
        time.sleep(0.02)
    assert any("restart the node daemon" in line and "munge_key" in line for line in log_text.splitlines())


@thorough_only
def test_reconfigure_with_empty_file_keeps_controllers(stopped_cluster):
    cluster = stopped_cluster
    cluster.configure_controllers(cluster.controller)
    cluster.controllers = []  # Pass no controllers on the command line.
    cluster.start()
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.config.write_text("")
    cluster.process.send_signal(signal.SIGHUP)
    deadline_s = time.monotonic() + TIMEOUT_S
    while "the file is empty" not in (log_text := cluster.log.read_text()):
        assert time.monotonic() < deadline_s, log_text
        time.sleep(0.02)
    cluster.launch(7, "true")
    assert cluster.controller.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)


@thorough_only
def test_unacknowledged_completion_is_resent_after_restart(cluster):
    rejecting = [True]

    def respond(request):
        if rejecting and request.msg_type == MessageType.REQUEST_COMPLETE_BATCH_SCRIPT:
            return MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()

    cluster.controller.responder = respond
    cluster.launch(7, "exit 5")
    assert cluster.wait_for_completion(7).job_rc == 5 << 8
    cluster.stop(signal.SIGKILL)
    cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    rejecting.clear()
    cluster.start()
    assert cluster.wait_for_completion(7).job_rc == 5 << 8


@thorough_only
def test_completion_is_resent_until_acknowledged(cluster):
    drops = [1, 2, 3]

    def respond(request):
        if request.msg_type == MessageType.REQUEST_COMPLETE_BATCH_SCRIPT and drops:
            drops.pop()
            return None
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()

    cluster.controller.responder = respond
    cluster.launch(7, "exit 5")
    assert [cluster.wait_for_completion(7).job_rc for _ in range(4)] == [5 << 8] * 4


@thorough_only
def test_daemon_fails_over_to_second_controller():
    cluster = FlurmdCluster()
    second = FakeController(cluster.signer)
    cluster.controllers.append(second.address)
    cluster.controller.close()
    cluster.start()
    try:
        second.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
        cluster.launch(7, "exit 2")
        assert second.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, 7).record.job_rc == 2 << 8
    finally:
        cluster.close()
        second.close()


@thorough_only
@pytest.mark.parametrize("trigger", ["by a signal", "by a controller"])
def test_completion_reaches_new_controllers_after_reconfigure(stopped_cluster, trigger):
    cluster = stopped_cluster
    new = FakeController(cluster.signer)
    cluster.configure_controllers(cluster.controller)
    cluster.controllers = []  # Pass no controllers on the command line.
    cluster.start()
    gate = cluster.fifo("gate")
    cluster.launch(7, f"read x < {gate}; exit 5")
    cluster.controller.close()
    cluster.configure_controllers(new)
    if trigger == "by a signal":
        cluster.process.send_signal(signal.SIGHUP)
    else:
        with pytest.raises(rpc.NoResponseError):
            cluster.node.call(MessageType.REQUEST_RECONFIGURE)
    new.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    gate.write_text("go on\n")
    assert new.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, 7).record.job_rc == 5 << 8
    new.close()


@thorough_only
def test_daemon_uses_protocol_version_of_old_controller():
    cluster = FlurmdCluster(max_version=Version.V22_05)
    cluster.start()
    try:
        request = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
        assert (request.version, request.record.version) == (Version.V22_05, "22.05.0")
        cluster.launch(7, "true")
        ended = cluster.controller.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, 7)
        assert ended.version == Version.V22_05
    finally:
        cluster.close()


@thorough_only
def test_unprivileged_user_may_ping_but_not_terminate_jobs(cluster):
    user_client = NodeClient(cluster.node.address, Signer(cluster.signer.key, 4711, 4711))
    user_client.call(MessageType.REQUEST_PING)
    assert user_client.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7)) == Errno.ESLURM_USER_ID_MISSING


@thorough_only
def test_unknown_request_gets_same_error_as_from_slurmd(cluster):
    assert cluster.node.call_rc(MessageType.REQUEST_CONTROL) == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET


@thorough_only
def test_the_daemon_shows_its_status(cluster):
    status = cluster.node.call(MessageType.REQUEST_DAEMON_STATUS).body
    assert isinstance(status, SlurmdStatus)
    assert (status.hostname, status.actual_cpus, status.pid) == ("n1", 2, cluster.process.pid)


@thorough_only
def test_second_daemon_on_same_spool_reports_holder_pid(cluster):
    result = subprocess.run(cluster.command(), capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert result.returncode == 2
    assert f"in use by another flurmd (process {cluster.process.pid})" in result.stderr


@thorough_only
def test_a_daemon_that_replaces_another_takes_over_its_jobs(cluster):
    ready, gate = cluster.fifo("up"), cluster.fifo("go")
    cluster.launch(7, "echo ready > up; cat go; exit 9")
    ready.read_text()
    first = cluster.process
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.start("--replace")
    assert first.wait(TIMEOUT_S) == 0
    registration = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record
    assert [step.job_id for step in registration.step_id] == [7]
    gate.write_text("on\n")
    assert cluster.wait_for_completion(7).job_rc == 9 << 8


@thorough_only
def test_a_shutdown_request_ends_the_daemon(cluster):
    with pytest.raises(rpc.NoResponseError):
        cluster.node.call(MessageType.REQUEST_SHUTDOWN, ShutdownRequest())
    assert cluster.process.wait(TIMEOUT_S) == 0


@thorough_only
def test_the_help_explains_what_a_stop_does_to_jobs(stopped_cluster):
    result = subprocess.run([*stopped_cluster.command()[:3], "-h"], capture_output=True, text=True, check=True)
    assert "leaves its jobs running" in result.stdout


@thorough_only
def test_harness_kills_daemon_that_does_not_start_in_time(stopped_cluster, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("tests.support.flurmd.cluster.TIMEOUT_S", 0)
        with pytest.raises(AssertionError):
            stopped_cluster.start()
    assert stopped_cluster.process.poll() is not None


@thorough_only
def test_harness_kills_daemon_that_does_not_stop_in_time(monkeypatch):
    cluster = FlurmdCluster()
    cluster.start()
    cluster.process.send_signal(signal.SIGSTOP)
    monkeypatch.setattr("tests.support.flurmd.cluster.TIMEOUT_S", 0)
    try:
        with pytest.raises(subprocess.TimeoutExpired):
            cluster.close()
        assert cluster.process.poll() is not None and not cluster.directory.exists()
    finally:
        cluster.process.kill()


@thorough_only
def test_a_pid_file_names_the_process(cluster):
    assert int((cluster.directory / "spool" / "flurmd.pid").read_text()) == cluster.process.pid
    os.kill(cluster.process.pid, 0)


@thorough_only
def test_stopping_daemon_answers_every_accepted_connection(cluster):
    """srun retries a launch only if the connection was not accepted."""
    cluster.process.terminate()
    with pytest.raises(rpc.PortClosedError):
        while True:
            cluster.node.call(MessageType.REQUEST_PING)
