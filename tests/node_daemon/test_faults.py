"""The node daemon when it, its controllers or its peers fail."""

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
from tests.node_daemon.conftest import Cluster
from tests.node_daemon.controller import PATIENCE_S, FakeController, Node, kill
from tests.thorough import thorough_only


def test_a_job_survives_the_daemon_and_the_next_one_reports_its_real_exit_status(cluster):
    up, go = cluster.fifo("up"), cluster.fifo("go")
    cluster.launch(7, "echo ready > up; cat go; exit 9")
    up.read_text()
    cluster.stop(signal.SIGKILL)
    cluster.start()
    go.write_text("on\n")
    assert cluster.ended(7).job_rc == 9 << 8
    assert cluster.output(7) == "on\n"


@thorough_only
def test_a_job_that_ended_while_the_daemon_was_away_is_reported_before_its_epilog(cluster):
    up, go, over = (cluster.fifo(name) for name in ("up", "go", "over"))
    cluster.launch(7, "echo ready > up; cat go; echo bye > over; exit 9")
    up.read_text()
    cluster.stop(signal.SIGKILL)
    go.write_text("on\n")
    over.read_text()
    cluster.start()
    assert cluster.node.code(MessageType.REQUEST_TERMINATE_JOB, kill(7)) in (0, Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)
    assert cluster.ended(7).job_rc == 9 << 8


@thorough_only
@pytest.mark.parametrize(
    "left",
    [None, pytest.param("empty files", marks=thorough_only), pytest.param("a clock behind", marks=thorough_only)],
)
def test_a_job_that_has_died_with_its_node_is_missed_and_not_reported_as_failed(cluster, left):
    up = cluster.fifo("up")
    cluster.launch(7, "echo ready > up; sleep 1000")
    up.read_text()
    cluster.stop(signal.SIGKILL)
    [entry] = (cluster.place / "spool").glob("job*.batch")
    os.kill(spool.read_record(entry, spool.STARTED)["manager_pid"], signal.SIGKILL)
    started = spool.read_record(entry, spool.STARTED)
    if left:
        os.killpg(os.getpgid(started["script_pid"]), signal.SIGKILL)
    if left == "empty files":
        for name in (spool.PLAN, spool.STARTED):
            (entry / name).write_bytes(b"")
    elif left:
        spool.write_record(entry, spool.STARTED, started | {"boot": "the last", "started_s": time.time() + 1800})
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.start()
    assert cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record.step_id == []
    assert cluster.node.code(MessageType.REQUEST_TERMINATE_JOB, kill(7)) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
    assert not entry.exists() and not list(entry.parent.glob("n1_7.*"))
    assert not cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)


@thorough_only
def test_a_reconfiguration_says_that_another_key_takes_a_restart(cluster):
    cluster.key.write_bytes(os.urandom(64))
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.process.send_signal(signal.SIGHUP)
    deadline_s = time.monotonic() + PATIENCE_S
    while "reconfigured" not in (said := cluster.log.read_text()):
        assert time.monotonic() < deadline_s, said
        time.sleep(0.02)
    assert any("restart the node daemon" in line and "munge_key" in line for line in said.splitlines())


@thorough_only
def test_a_file_that_has_been_emptied_takes_no_daemon_its_controllers(stopped_cluster):
    cluster = stopped_cluster
    cluster.name_controllers(cluster.controller)
    cluster.controllers = []  # on the command line
    cluster.start()
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.config.write_text("")
    cluster.process.send_signal(signal.SIGHUP)
    deadline_s = time.monotonic() + PATIENCE_S
    while "the file is empty" not in (said := cluster.log.read_text()):
        assert time.monotonic() < deadline_s, said
        time.sleep(0.02)
    cluster.launch(7, "true")
    assert cluster.controller.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)


def test_what_was_not_acknowledged_is_sent_again_after_a_restart(cluster):
    deaf = [True]

    def answer(heard):
        if deaf and heard.msg_type == MessageType.REQUEST_COMPLETE_BATCH_SCRIPT:
            return MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()

    cluster.controller.answers = answer
    cluster.launch(7, "exit 5")
    assert cluster.ended(7).job_rc == 5 << 8
    cluster.stop(signal.SIGKILL)
    cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    deaf.clear()
    cluster.start()
    assert cluster.ended(7).job_rc == 5 << 8


@thorough_only
def test_a_report_is_repeated_until_the_controller_takes_it(cluster):
    refusals = [1, 2, 3]

    def answer(heard):
        if heard.msg_type == MessageType.REQUEST_COMPLETE_BATCH_SCRIPT and refusals:
            refusals.pop()
            return None
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()

    cluster.controller.answers = answer
    cluster.launch(7, "exit 5")
    assert [cluster.ended(7).job_rc for _ in range(4)] == [5 << 8] * 4


@thorough_only
def test_another_controller_is_asked_when_the_first_is_gone():
    cluster = Cluster()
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
@pytest.mark.parametrize("told", ["by a signal", "by a controller"])
def test_the_end_of_a_job_reaches_controllers_that_took_the_place_of_all_others(stopped_cluster, told):
    cluster = stopped_cluster
    new = FakeController(cluster.signer)
    cluster.name_controllers(cluster.controller)
    cluster.controllers = []  # on the command line
    cluster.start()
    gate = cluster.fifo("gate")
    cluster.launch(7, f"read x < {gate}; exit 5")
    cluster.controller.close()
    cluster.name_controllers(new)
    if told == "by a signal":
        cluster.process.send_signal(signal.SIGHUP)
    else:
        with pytest.raises(rpc.NoAnswer):
            cluster.node.ask(MessageType.REQUEST_RECONFIGURE)
    new.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    gate.write_text("go on\n")
    assert new.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, 7).record.job_rc == 5 << 8
    new.close()


@thorough_only
def test_an_old_controller_is_spoken_to_in_its_own_version():
    cluster = Cluster(newest=Version.V22_05)
    cluster.start()
    try:
        heard = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
        assert (heard.version, heard.record.version) == (Version.V22_05, "22.05.0")
        cluster.launch(7, "true")
        ended = cluster.controller.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, 7)
        assert ended.version == Version.V22_05
    finally:
        cluster.close()


def test_somebody_else_may_ping_but_not_launch(cluster):
    stranger = Node(cluster.node.address, Signer(cluster.signer.key, 4711, 4711))
    stranger.ask(MessageType.REQUEST_PING)
    assert stranger.code(MessageType.REQUEST_TERMINATE_JOB, kill(7)) == Errno.ESLURM_USER_ID_MISSING


@thorough_only
def test_an_unknown_request_gets_the_number_that_slurmd_gives(cluster):
    assert cluster.node.code(MessageType.REQUEST_CONTROL) == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET


@thorough_only
def test_the_daemon_shows_its_status(cluster):
    status = cluster.node.ask(MessageType.REQUEST_DAEMON_STATUS).body
    assert isinstance(status, SlurmdStatus)
    assert (status.hostname, status.actual_cpus, status.pid) == ("n1", 2, cluster.process.pid)


@thorough_only
def test_a_second_daemon_on_the_same_spool_says_who_has_it(cluster):
    done = subprocess.run(cluster.command(), capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 2
    assert f"in use by another flurmd (process {cluster.process.pid})" in done.stderr


@thorough_only
def test_a_daemon_that_replaces_another_takes_over_its_jobs(cluster):
    up, go = cluster.fifo("up"), cluster.fifo("go")
    cluster.launch(7, "echo ready > up; cat go; exit 9")
    up.read_text()
    first = cluster.process
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.start("--replace")
    assert first.wait(PATIENCE_S) == 0
    registration = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record
    assert [step.job_id for step in registration.step_id] == [7]
    go.write_text("on\n")
    assert cluster.ended(7).job_rc == 9 << 8


@thorough_only
def test_a_shutdown_request_ends_the_daemon(cluster):
    with pytest.raises(rpc.NoAnswer):
        cluster.node.ask(MessageType.REQUEST_SHUTDOWN, ShutdownRequest())
    assert cluster.process.wait(PATIENCE_S) == 0


@thorough_only
def test_the_help_explains_what_a_stop_does_to_jobs(stopped_cluster):
    done = subprocess.run([*stopped_cluster.command()[:3], "-h"], capture_output=True, text=True, check=True)
    assert "leaves its jobs running" in done.stdout


@thorough_only
def test_a_daemon_that_does_not_come_up_in_time_is_not_left_behind(stopped_cluster, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("tests.node_daemon.conftest.PATIENCE_S", 0)
        with pytest.raises(AssertionError):
            stopped_cluster.start()
    assert stopped_cluster.process.poll() is not None


@thorough_only
def test_a_daemon_that_does_not_end_in_time_is_not_left_behind(monkeypatch):
    cluster = Cluster()
    cluster.start()
    cluster.process.send_signal(signal.SIGSTOP)
    monkeypatch.setattr("tests.node_daemon.conftest.PATIENCE_S", 0)
    try:
        with pytest.raises(subprocess.TimeoutExpired):
            cluster.close()
        assert cluster.process.poll() is not None and not cluster.place.exists()
    finally:
        cluster.process.kill()


@thorough_only
def test_a_pid_file_names_the_process(cluster):
    assert int((cluster.place / "spool" / "flurmd.pid").read_text()) == cluster.process.pid
    os.kill(cluster.process.pid, 0)


@thorough_only
def test_a_daemon_that_stops_answers_every_caller_until_it_refuses_them(cluster):
    """srun sends a launch again only where nobody has taken it."""
    cluster.process.terminate()
    with pytest.raises(rpc.NobodyListens):
        while True:
            cluster.node.ask(MessageType.REQUEST_PING)
