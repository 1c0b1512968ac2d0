"""Tests of prolog, epilog, health check and reboot scripts, as the controller and srun observe them."""

import contextlib
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from flurm.net import rpc
from flurm.node.daemon import health_and_reboot
from flurm.node.stepd.termination import SUSPEND_GRACE_S
from protocol.auth import Signer
from protocol.constants import JobStateFlag, KillFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import Forward
from protocol.messages.launch import PrologLaunch, SuspendStep
from protocol.messages.nodes import RebootRequest
from protocol.messages.replies import ReturnCode
from tests.support.flurmd.cluster import USER
from tests.support.flurmd.fake_controller import FakeController, NodeClient, kill_request, launch_request
from tests.support.flurmd.fake_srun import VERSION, FakeSrun, srun_step_id
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


def test_prolog_runs_before_job_and_epilog_before_epilog_complete(site):
    (site.work / "trace").touch()
    (site.work / "trace").chmod(0o666)
    site.make_script_echo(
        "prolog", "$SLURM_SCRIPT_CONTEXT $SLURM_JOB_ID $SLURM_JOB_USER", f"echo prolog >> {site.work}/trace"
    )
    site.make_script_echo("epilog", "$SLURM_SCRIPT_CONTEXT $SLURM_JOB_EXIT_CODE2 $SLURM_HET_JOB_ID")
    site.start()
    assert site.launch(7, f"echo job >> {site.work}/trace; exit 3") == 0
    assert site.read_echo("prolog") == f"prolog_slurmd 7 {USER.pw_name}"
    assert site.wait_for_completion(7).job_rc == 3 << 8
    assert (site.work / "trace").read_text() == "prolog\njob\n"
    assert site.terminate(7, exit_code=3 << 8, het_job_id=6) == 0
    assert site.read_echo("epilog") == "epilog_slurmd 3:0 6"
    assert site.wait_for_epilog(7) == 0


@thorough_only
def test_failed_prolog_requeues_job_and_registers_prolog_failure(site):
    site.write_script("prolog", "exit 3")
    site.start()
    site.launch(7, "echo ran")
    requeued = site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record
    assert requeued.flags == JobStateFlag.REQUEUE_HOLD | JobStateFlag.LAUNCH_FAILED
    statuses = [site.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record.status for _ in range(2)]
    assert statuses == [0, Errno.ESLURMD_PROLOG_FAILED]
    output = site.work / "slurm-7.out"
    wait_until(lambda: output.exists() and output.read_text())
    assert output.read_text() == "slurmstepd: error: the job did not start: its prolog failed on n1\n"
    assert output.stat().st_uid == USER.pw_uid


@thorough_only
def test_invalid_bytes_in_work_dir_do_not_prevent_prolog(site):
    site.write_script("prolog", f'echo "$SLURM_JOB_WORK_DIR" > {site.directory}/told')
    site.start()
    site.jobs.add(7)
    request = launch_request(7, "exit 4", "/tmp\0/\udcff", USER.pw_uid, USER.pw_gid, std_out="/dev/null")
    assert site.node.call_rc(MessageType.REQUEST_BATCH_JOB_LAUNCH, request) == 0
    assert site.wait_for_completion(7).job_rc == 4 << 8
    assert (site.directory / "told").read_text() == "/tmp\n"


@thorough_only
def test_job_is_killed_if_requeue_after_failed_prolog_is_rejected(site):
    site.write_script("prolog", "exit 3")
    refusal = MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=Errno.ESLURM_DISABLED)
    accepted = MessageType.RESPONSE_SLURM_RC, ReturnCode()
    site.controller.responder = lambda request: (
        refusal if request.msg_type == MessageType.REQUEST_JOB_REQUEUE else accepted
    )
    site.start()
    site.launch(7, "echo ran")
    killed = site.controller.wait_for(MessageType.REQUEST_KILL_JOB).record
    assert (killed.step_id.job_id, killed.signal, killed.flags) == (7, signal.SIGKILL, KillFlag.ARRAY_TASK)


@thorough_only
def test_job_terminated_during_prolog_never_starts(site):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said")
    site.start()
    site.launch(7, "echo ran")
    assert site.read_echo("prolog") == "begun"
    assert site.terminate(7) == 0
    (site.directory / "prolog.said").write_text("go\n")
    assert site.wait_for_completion(7).job_rc == signal.SIGTERM
    assert site.wait_for_epilog(7) == 0
    assert not (site.work / "slurm-7.out").exists()


def stop_daemon_during(site, program):
    """Send the daemon SIGTERM while `program` runs, and check that it exits only after the program."""
    assert site.read_echo(program) == "begun"
    site.process.terminate()
    wait_until(lambda: "waiting for running prologs" in site.log.read_text() or site.process.poll() is not None)
    assert site.process.poll() is None
    (site.directory / f"{program}.said").write_text("go\n")
    assert site.process.wait(10) == 0


@thorough_only
def test_stopping_daemon_answers_srun_waiting_for_prolog(site):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said")
    site.start()
    srun = FakeSrun(site.signer, srun_step_id(7))
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(srun), ThreadPoolExecutor() as executor:
        response = executor.submit(node.call, MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"))
        stop_daemon_during(site, "prolog")
        assert response.result().body.return_code == 0


@thorough_only
def test_stopping_daemon_waits_for_running_epilog(site):
    site.make_script_echo("epilog", "begun", f"read go < {site.directory}/epilog.said")
    site.start()
    site.launch(7, "true")
    site.wait_for_completion(7)
    site.terminate(7)
    stop_daemon_during(site, "epilog")
    assert site.wait_for_epilog(7) == 0


@thorough_only
def test_stopping_daemon_reports_running_epilog_and_defers_new_ones(site):
    block = f"echo begun > {site.directory}/epilog.said; read go < {site.directory}/epilog.said"
    site.write_script(
        "epilog", f"echo $SLURM_JOB_ID >> {site.directory}/runs; [ $SLURM_JOB_ID != 7 ] || {{ {block}; }}"
    )
    site.start()
    site.terminate(7)
    assert site.read_echo("epilog") == "begun"
    site.process.terminate()
    wait_until(lambda: "waiting for running prologs" in site.log.read_text())
    assert site.terminate(8) == 0
    (site.directory / "epilog.said").write_text("go\n")
    assert (site.wait_for_epilog(7), site.process.wait(30)) == (0, 0)
    assert (site.directory / "runs").read_text() == "7\n"
    site.start()
    assert (site.terminate(8), site.wait_for_epilog(8)) == (0, 0)
    assert (site.directory / "runs").read_text() == "7\n8\n"


@thorough_only
def test_prolog_interrupted_by_daemon_crash_is_rerun(site):
    site.make_script_echo("prolog", "$$", "exec sleep 600")
    site.start()
    site.launch(7, "exit 4")
    prolog_pid = int(site.read_echo("prolog"))
    site.stop(signal.SIGKILL)
    os.kill(prolog_pid, signal.SIGKILL)
    site.make_script_echo("prolog", "again")
    site.start()
    assert site.read_echo("prolog") == "again"
    assert site.wait_for_completion(7).job_rc == 4 << 8


@thorough_only
@pytest.mark.parametrize("is_answered", [False, True])
def test_srun_waiting_for_prolog_survives_daemon_crash(site, is_answered):
    site.make_script_echo("prolog", "$$", "exec sleep 600")
    site.start()
    srun = FakeSrun(site.signer, srun_step_id(7))
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(srun), ThreadPoolExecutor() as executor:
        response = executor.submit(
            node.call, MessageType.REQUEST_LAUNCH_TASKS, srun.request("touch", f"{site.work}/ran")
        )
        prolog_pid = int(site.read_echo("prolog"))
        try:
            assert not is_answered or response.result().body.return_code == 0
            site.node.call(MessageType.REQUEST_DAEMON_STATUS)  # Ensures that the steps actor has handled the launch.
        finally:
            site.stop(signal.SIGKILL)
            os.kill(prolog_pid, signal.SIGKILL)
        assert response.result().body.return_code == 0
        site.write_script("prolog", "true")
        site.start()
        wait_until((site.work / "ran").exists)


@thorough_only
@pytest.mark.parametrize("other_rc", [0, Errno.ESLURMD_CPU_BIND_ERROR])
def test_forwarded_launch_survives_daemon_crash_unless_another_node_rejected_it(site, other_rc):
    srun, other_node = FakeSrun(site.signer, srun_step_id(7)), FakeController(site.signer)
    other_node.responder = lambda _: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=other_rc))
    site.append_conf(f"NodeName=n2 NodeAddr=127.0.0.1 Port={other_node.address[1]}")
    site.make_script_echo("prolog", "$$", "exec sleep 600")
    site.start()
    site.jobs.add(7)
    request = make_request(
        MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"), VERSION, Signer(site.signer.key, USER.pw_uid, 0),
        time.time(), forward=Forward("n2", timeout_ms=5000, count=1),
    )  # fmt: skip
    with contextlib.closing(srun), contextlib.closing(other_node), ThreadPoolExecutor() as executor:
        response = executor.submit(rpc.send, site.node.address, request)
        prolog_pid = int(site.read_echo("prolog"))
        other_node.wait_for(MessageType.REQUEST_LAUNCH_TASKS)
        time.sleep(0.5)  # There is no way to observe that the daemon has read the reply.
        site.stop(signal.SIGKILL)
        os.kill(prolog_pid, signal.SIGKILL)
        site.write_script("prolog", "true")
        if other_rc:
            assert isinstance(response.exception(), rpc.UnreachableError)
        else:
            assert [(reply.node_name, reply.body.return_code) for reply in response.result().frame.ret_list] == [
                ("n2", 0)
            ]


@thorough_only
@pytest.mark.parametrize(
    ("is_cancelled", "expected_rc"), [(False, Errno.ESLURMD_PROLOG_FAILED), (True, Errno.ESLURMD_CREDENTIAL_REVOKED)]
)
def test_srun_is_notified_why_accepted_step_did_not_start(site, is_cancelled, expected_rc):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said; exit {int(not is_cancelled)}")
    site.start()
    srun = FakeSrun(site.signer, srun_step_id(7))
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(srun):
        assert node.call(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
        assert site.read_echo("prolog") == "begun"
        if is_cancelled:
            site.terminate(7)
        (site.directory / "prolog.said").write_text("go\n")
        assert srun.wait_for_launch().return_code == expected_rc
        # Otherwise srun exits with 0.
        assert srun.wait_for_task_exit().return_code == (signal.SIGTERM if is_cancelled else 182 << 8)


@thorough_only
def test_srun_gets_prolog_failure_even_if_job_was_already_terminated(site):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said; exit 3")
    site.start()
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(FakeSrun(site.signer, srun_step_id(7))) as srun, ThreadPoolExecutor() as executor:
        response = executor.submit(node.call, MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"))
        assert site.read_echo("prolog") == "begun"
        site.terminate(7)
        (site.directory / "prolog.said").write_text("go\n")
        assert (response.result().body.return_code or srun.wait_for_launch().return_code) == Errno.ESLURMD_PROLOG_FAILED


@thorough_only
def test_slow_prolog_failure_sends_requeue_before_step_completion(site):
    def respond(request):
        request_types.append(request.msg_type)
        is_requeue = request.msg_type == MessageType.REQUEST_JOB_REQUEUE
        return MessageType.RESPONSE_SLURM_RC, ReturnCode(int(Errno.ESLURM_BATCH_ONLY) if is_requeue else 0)

    request_types = []
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said; exit 3")
    site.start()
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(FakeSrun(site.signer, srun_step_id(7))) as srun:
        assert node.call(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
        assert site.read_echo("prolog") == "begun"
        site.controller.responder = respond
        (site.directory / "prolog.said").write_text("go\n")
        site.controller.wait_for(MessageType.REQUEST_KILL_JOB)
    assert request_types.index(MessageType.REQUEST_JOB_REQUEUE) < request_types.index(MessageType.REQUEST_STEP_COMPLETE)


@thorough_only
@pytest.mark.parametrize("is_long", [False, True])
def test_prolog_failure_before_srun_step_requeues_job(site, is_long):
    if is_long:
        site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said; exit 3")
    else:
        site.write_script("prolog", "exit 3")
    site.start()
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(FakeSrun(site.signer, srun_step_id(7))) as srun:
        node.call(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"))
        if is_long:
            assert site.read_echo("prolog") == "begun"
            (site.directory / "prolog.said").write_text("go\n")
        assert site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record.flags & JobStateFlag.LAUNCH_FAILED


@thorough_only
@pytest.mark.parametrize("spool_state", ["a note", "a script that runs"])
def test_restarted_daemon_does_not_rerun_completed_prolog(site, spool_state):
    site.write_script("prolog", f"echo ran >> {site.directory}/runs")
    site.start()
    if spool_state == "a note":
        assert (
            site.node.call_rc(MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7)))
            == 0
        )
        site.controller.wait_for(MessageType.REQUEST_COMPLETE_PROLOG)
    else:
        site.launch(7, "echo begun; exec sleep 600")
        wait_until((site.work / "slurm-7.out").exists)
        for marker in site.directory.glob("**/prologs/7"):
            marker.unlink()
    site.stop(signal.SIGKILL)
    site.start()
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(FakeSrun(site.signer, srun_step_id(7))) as srun:
        assert node.call(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
    assert (site.directory / "runs").read_text() == "ran\n"
    site.terminate(7)
    assert not list(site.directory.glob("**/prologs/7"))


@thorough_only
def test_epilog_runs_once_for_requeued_job_without_credential(site):
    site.write_script("epilog", f"echo $SLURM_JOB_ID $SLURM_JOB_USER >> {site.directory}/runs")
    site.start()
    site.launch(7, "sleep 600")
    without_nodes = {"has_slurm_cred": 0, "job_uid": USER.pw_uid, "job_gid": USER.pw_gid}
    assert (site.terminate(7, **without_nodes), site.wait_for_epilog(7)) == (0, 0)
    wait_until(lambda: site.terminate(7, **without_nodes) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)
    assert (site.directory / "runs").read_text() == f"7 {USER.pw_name}\n"


@thorough_only
@pytest.mark.parametrize("spool_state", ["a note", "a script that runs"])
def test_epilog_runs_once_for_job_unknown_to_controller(site, spool_state):
    site.write_script("prolog", "true")
    site.write_script("epilog", f"echo $SLURM_JOB_ID $SLURM_JOB_USER $SLURM_JOB_GID >> {site.directory}/runs")
    site.start()
    if spool_state == "a note":
        site.node.call_rc(MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7)))
        site.controller.wait_for(MessageType.REQUEST_COMPLETE_PROLOG)
    else:
        site.launch(7, "sleep 600")
        wait_until((site.work / "slurm-7.out").exists)
    site.stop(signal.SIGKILL)
    site.start()
    already_complete = Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
    assert site.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(8)) == already_complete
    assert (site.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7)), site.wait_for_epilog(7)) == (0, 0)
    wait_until(lambda: site.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7)) == already_complete)
    assert (site.directory / "runs").read_text() == f"7 {USER.pw_name} {USER.pw_gid}\n"


@thorough_only
@pytest.mark.parametrize("is_restarted", [False, True])
def test_step_launched_after_job_suspension_is_stopped(site, is_restarted):
    site.start()
    site.jobs.add(7)
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(FakeSrun(site.signer, srun_step_id(7))) as srun:
        request = srun.request("sleep", "600")
        site.node.call_rc(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=0))
        if is_restarted:
            site.stop(signal.SIGKILL)
            site.start()
        assert node.call(MessageType.REQUEST_LAUNCH_TASKS, request).body.return_code == 0
        task = psutil.Process(srun.wait_for_launch().local_pids[0])
        wait_until(lambda: task.status() == psutil.STATUS_STOPPED)
        site.node.call_rc(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=1))
        wait_until(lambda: task.status() != psutil.STATUS_STOPPED)
    assert not list(site.directory.glob("**/pauses/7"))


@thorough_only
def test_launch_is_reported_for_step_suspended_while_opening_files(site):
    site.start()
    site.jobs.add(7)
    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    os.mkfifo(fifo := site.directory / "slow")
    fifo.chmod(0o666)
    with contextlib.closing(FakeSrun(site.signer, srun_step_id(7))) as srun:
        request = srun.request("sleep", "600", ofname=str(fifo))
        site.node.call_rc(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=0))
        assert node.call(MessageType.REQUEST_LAUNCH_TASKS, request).body.return_code == 0
        time.sleep(SUSPEND_GRACE_S + 1)  # By then, any pending suspension has taken effect.
        with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)):
            task = psutil.Process(srun.wait_for_launch().local_pids[0])
            wait_until(lambda: task.status() == psutil.STATUS_STOPPED)


@thorough_only
def test_launch_is_rejected_during_epilog_of_old_job_with_same_id(site):
    site.make_script_echo("epilog", "begun", f"read go < {site.directory}/epilog.said")
    site.start()
    site.launch(7, "true", start_s=1000)
    site.wait_for_completion(7)
    site.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7, ago_s=5))
    assert site.read_echo("epilog") == "begun"
    return_code = site.launch(7, "exit 4", start_s=2000)
    (site.directory / "epilog.said").write_text("go\n")
    assert (return_code, site.wait_for_epilog(7)) == (Errno.ESLURMD_CREDENTIAL_REVOKED, 0)
    wait_until(lambda: site.launch(7, "exit 4", start_s=2000) == 0)
    assert site.wait_for_completion(7).job_rc == 4 << 8


@thorough_only
def test_aborted_job_gets_no_requeue_notice(site):
    site.start()
    site.launch(7, "echo begun; exec sleep 600")
    wait_until(lambda: (site.work / "slurm-7.out").exists() and site.output(7))
    site.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7, state=0))
    site.wait_for_completion(7)
    assert "CANCELLED" in site.output(7)
    assert "REQUEUE" not in site.output(7)


@thorough_only
@pytest.mark.parametrize("is_restarted", [False, True], ids=["under a script", "between two steps, by a restart"])
def test_newly_configured_prolog_does_not_run_for_started_job(site, is_restarted):
    def run_step(number):
        with contextlib.closing(FakeSrun(site.signer, srun_step_id(7, number))) as srun:
            assert node.call(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
            site.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE)

    node = NodeClient(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    site.write_script("prolog", f"echo $SLURM_JOB_ID >> {site.directory}/runs")
    site.replace_in_conf("Prolog=", "#Prolog=")
    site.start()
    if is_restarted:
        run_step(0)
    else:
        site.launch(7, "exec sleep 600")
    site.replace_in_conf("#Prolog=", "Prolog=")
    if is_restarted:
        site.stop()
        site.start()
    run_step(1)
    site.launch(8, "true")
    site.wait_for_completion(8)
    assert (site.directory / "runs").read_text() == "8\n"


@thorough_only
def test_running_prolog_is_awaited_after_removal_from_config(site):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said")
    site.start()
    site.node.call_rc(MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7)))
    assert site.read_echo("prolog") == "begun"
    site.replace_in_conf("Prolog=", "#Prolog=")
    site.launch(7, "true")
    is_waiting = (site.directory / "spool" / "job00007.0.batch" / "waits").exists()
    (site.directory / "prolog.said").write_text("go\n")
    assert (is_waiting, site.wait_for_completion(7).job_rc) == (True, 0)


@thorough_only
def test_running_epilog_is_awaited_after_removal_from_config(site):
    site.make_script_echo("epilog", "begun", f"read go < {site.directory}/epilog.said; exit 1")
    site.start()
    site.terminate(7)
    assert site.read_echo("epilog") == "begun"
    site.replace_in_conf("Epilog=", "#Epilog=")
    return_code = site.terminate(7)
    (site.directory / "epilog.said").write_text("go\n")
    assert (return_code, site.wait_for_epilog(7)) == (0, Errno.ESLURMD_EPILOG_FAILED)


@thorough_only
def test_unreported_prolog_failure_drains_node_after_restart(site):
    site.write_script("prolog", "exit 3")
    site.start()
    site.controller.responder = lambda request: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=11))
    site.launch(7, "true")
    site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7)
    site.stop(signal.SIGKILL)
    site.controller.responder = None
    site.start()
    assert site.controller.wait_for(MessageType.REQUEST_UPDATE_NODE).record.reason == "Prolog error"


@thorough_only
def test_an_epilog_that_fails_is_reported(site):
    site.write_script("epilog", "exit 1")
    site.start()
    site.launch(7, "true")
    site.wait_for_completion(7)
    site.terminate(7)
    assert site.wait_for_epilog(7) == Errno.ESLURMD_EPILOG_FAILED


@thorough_only
def test_epilogs_beyond_file_limit_are_queued(site):
    site.write_script("epilog", f"while [ ! -e {site.directory}/go ]; do sleep 0.2; done")
    limited, jobs = ["sh", "-c", 'ulimit -n 64; exec "$@"', "sh", *site.command()], range(1, 71)
    with site.log.open("ab") as log:
        site.process = subprocess.Popen(limited, stdout=log, stderr=log)
    site.await_ready()
    try:
        assert {site.terminate(job_id) for job_id in jobs} == {0}
    finally:
        (site.directory / "go").touch()
    assert {site.controller.wait_for(MessageType.MESSAGE_EPILOG_COMPLETE).record.return_code for _ in jobs} == {0}


@thorough_only
def test_epilog_runs_once_on_node_that_ran_no_step(site):
    site.make_script_echo("epilog", "$SLURM_JOB_ID")
    site.start()
    assert site.terminate(8, start_time=1000) == 0
    assert (site.read_echo("epilog"), site.wait_for_epilog(8)) == ("8", 0)
    # True once the epilog is reported.
    wait_until(lambda: site.terminate(8, start_time=1000) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)
    assert site.terminate(8, start_time=2000) == 0
    assert site.read_echo("epilog") == "8"


@thorough_only
def test_requested_prolog_runs_once_and_launch_waits_for_it(site):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said")
    site.start()
    request = PrologLaunch(job_id=7, nodes="n1", slurm_cred=site.credential(7), work_dir="/")
    assert site.node.call_rc(MessageType.REQUEST_LAUNCH_PROLOG, request) == 0
    assert site.read_echo("prolog") == "begun"
    site.launch(7, "exit 5")
    (site.directory / "prolog.said").write_text("go\n")
    assert site.controller.wait_for(MessageType.REQUEST_COMPLETE_PROLOG, 7).record.prolog_rc == 0
    assert site.wait_for_completion(7).job_rc == 5 << 8


@thorough_only
def test_extern_step_exits_0_if_job_ends_during_prolog(site):
    site.append_conf("PrologFlags=Contain")
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said")
    site.start()
    request = PrologLaunch(job_id=7, nodes="n1", slurm_cred=site.credential(7), work_dir="/")
    assert site.node.call_rc(MessageType.REQUEST_LAUNCH_PROLOG, request) == 0
    assert (site.read_echo("prolog"), site.terminate(7)) == ("begun", 0)
    (site.directory / "prolog.said").write_text("go\n")
    assert site.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 0


@thorough_only
def test_health_is_checked_before_the_node_registers_and_when_asked(site):
    site.make_script_echo("health", "checked $SLURMD_NODENAME")
    site.start()
    assert site.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS) == []
    assert site.read_echo("health") == "checked n1"
    site.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    assert site.node.call_rc(MessageType.REQUEST_HEALTH_CHECK) == 0
    assert site.read_echo("health") == "checked n1"


@thorough_only
def test_reboot_program_receives_requested_features(site):
    site.write_script("reboot", f'echo "$#" "$1" > {site.directory}/reboot.said')
    site.start()
    with pytest.raises(rpc.NoResponseError):
        site.node.call(MessageType.REQUEST_REBOOT_NODES, RebootRequest(features="fast,big", node_list="n1"))
    assert site.read_echo("reboot") == "1 fast,big"


def test_reboot_program_may_include_arguments(tmp_path):
    health_and_reboot._run_reboot_program(f"cd {tmp_path} && touch now", "a;b c", "", "n1")
    assert {path.name for path in tmp_path.iterdir()} == {"now", "a;b c"}
