"""A site's programs around a job, as a controller sees them: what it hears, and what it may ask for."""

import contextlib
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from actors.node_daemon import upkeep
from flurm.net import rpc
from flurm.node.ending import SUSPEND_NOTICE_S
from protocol.auth import Signer
from protocol.constants import JobStateFlag, KillFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import Forward
from protocol.messages.launch import PrologLaunch, SuspendStep
from protocol.messages.nodes import RebootRequest
from protocol.messages.replies import ReturnCode
from tests.application.controllers import until
from tests.node_daemon.conftest import USER
from tests.node_daemon.controller import FakeController, Node, kill, launch
from tests.node_daemon.srun import VERSION, Srun, step_of
from tests.thorough import thorough_only


def test_a_job_waits_for_its_prolog_and_its_end_for_its_epilog(site):
    (site.work / "trace").touch()
    (site.work / "trace").chmod(0o666)
    site.says("prolog", "$SLURM_SCRIPT_CONTEXT $SLURM_JOB_ID $SLURM_JOB_USER", f"echo prolog >> {site.work}/trace")
    site.says("epilog", "$SLURM_SCRIPT_CONTEXT $SLURM_JOB_EXIT_CODE2 $SLURM_HET_JOB_ID")
    site.start()
    assert site.launch(7, f"echo job >> {site.work}/trace; exit 3") == 0
    assert site.said("prolog") == f"prolog_slurmd 7 {USER.pw_name}"
    assert site.ended(7).job_rc == 3 << 8
    assert (site.work / "trace").read_text() == "prolog\njob\n"
    assert site.terminate(7, exit_code=3 << 8, het_job_id=6) == 0
    assert site.said("epilog") == "epilog_slurmd 3:0 6"
    assert site.epilog(7) == 0


def test_a_job_whose_prolog_fails_is_put_back_in_the_queue_and_the_node_says_that_it_is_unfit(site):
    site.program("prolog", "exit 3")
    site.start()
    site.launch(7, "echo ran")
    requeued = site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record
    assert requeued.flags == JobStateFlag.REQUEUE_HOLD | JobStateFlag.LAUNCH_FAILED
    told = [site.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record.status for _ in range(2)]
    assert told == [0, Errno.ESLURMD_PROLOG_FAILED]
    output = site.work / "slurm-7.out"
    until(lambda: output.exists() and output.read_text())
    assert output.read_text() == "slurmstepd: error: the job did not start: its prolog failed on n1\n"
    assert output.stat().st_uid == USER.pw_uid


@thorough_only
def test_a_text_of_a_user_keeps_no_prolog_from_running(site):
    site.program("prolog", f'echo "$SLURM_JOB_WORK_DIR" > {site.place}/told')
    site.start()
    site.jobs.add(7)
    odd = launch(7, "exit 4", "/tmp\0/\udcff", USER.pw_uid, USER.pw_gid, std_out="/dev/null")
    assert site.node.code(MessageType.REQUEST_BATCH_JOB_LAUNCH, odd) == 0
    assert site.ended(7).job_rc == 4 << 8
    assert (site.place / "told").read_text() == "/tmp\n"


@thorough_only
def test_a_job_that_may_not_be_put_back_is_killed(site):
    site.program("prolog", "exit 3")
    refusal = MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=Errno.ESLURM_DISABLED)
    accepted = MessageType.RESPONSE_SLURM_RC, ReturnCode()
    site.controller.answers = lambda heard: refusal if heard.msg_type == MessageType.REQUEST_JOB_REQUEUE else accepted
    site.start()
    site.launch(7, "echo ran")
    killed = site.controller.wait_for(MessageType.REQUEST_KILL_JOB).record
    assert (killed.step_id.job_id, killed.signal, killed.flags) == (7, signal.SIGKILL, KillFlag.ARRAY_TASK)


def test_a_job_that_is_ended_while_its_prolog_runs_never_begins(site):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said")
    site.start()
    site.launch(7, "echo ran")
    assert site.said("prolog") == "begun"
    assert site.terminate(7) == 0
    (site.place / "prolog.said").write_text("go\n")
    assert site.ended(7).job_rc == signal.SIGTERM
    assert site.epilog(7) == 0
    assert not (site.work / "slurm-7.out").exists()


def stopped_within(site, program):
    """SIGTERM comes while that program runs, which then ends."""
    assert site.said(program) == "begun"
    site.process.terminate()
    until(lambda: "waiting for running prologs" in site.log.read_text() or site.process.poll() is not None)
    assert site.process.poll() is None
    (site.place / f"{program}.said").write_text("go\n")
    assert site.process.wait(10) == 0


@thorough_only
def test_a_daemon_that_is_stopped_answers_the_srun_that_waits_for_a_prolog(site):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said")
    site.start()
    srun = Srun(site.signer, step_of(7))
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(srun), ThreadPoolExecutor() as beside:
        answer = beside.submit(node.ask, MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"))
        stopped_within(site, "prolog")
        assert answer.result().body.return_code == 0


@thorough_only
def test_and_lets_an_epilog_end(site):
    site.says("epilog", "begun", f"read go < {site.place}/epilog.said")
    site.start()
    site.launch(7, "true")
    site.ended(7)
    site.terminate(7)
    stopped_within(site, "epilog")
    assert site.epilog(7) == 0


@thorough_only
def test_and_reports_it_and_leaves_further_epilogs_to_the_next_daemon(site):
    held = f"echo begun > {site.place}/epilog.said; read go < {site.place}/epilog.said"
    site.program("epilog", f"echo $SLURM_JOB_ID >> {site.place}/runs; [ $SLURM_JOB_ID != 7 ] || {{ {held}; }}")
    site.start()
    site.terminate(7)
    assert site.said("epilog") == "begun"
    site.process.terminate()
    until(lambda: "waiting for running prologs" in site.log.read_text())
    assert site.terminate(8) == 0
    (site.place / "epilog.said").write_text("go\n")
    assert (site.epilog(7), site.process.wait(30)) == (0, 0)
    assert (site.place / "runs").read_text() == "7\n"
    site.start()
    assert (site.terminate(8), site.epilog(8)) == (0, 0)
    assert (site.place / "runs").read_text() == "7\n8\n"


@thorough_only
def test_a_prolog_that_a_crash_of_the_daemon_cut_off_is_run_again(site):
    site.says("prolog", "$$", "exec sleep 600")
    site.start()
    site.launch(7, "exit 4")
    first = int(site.said("prolog"))
    site.stop(signal.SIGKILL)
    os.kill(first, signal.SIGKILL)
    site.says("prolog", "again")
    site.start()
    assert site.said("prolog") == "again"
    assert site.ended(7).job_rc == 4 << 8


@thorough_only
@pytest.mark.parametrize("is_answered", [False, True])
def test_an_srun_that_waits_for_a_prolog_outlasts_a_crash_of_the_daemon(site, is_answered):
    site.says("prolog", "$$", "exec sleep 600")
    site.start()
    srun = Srun(site.signer, step_of(7))
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(srun), ThreadPoolExecutor() as beside:
        answer = beside.submit(node.ask, MessageType.REQUEST_LAUNCH_TASKS, srun.request("touch", f"{site.work}/ran"))
        first = int(site.said("prolog"))
        try:
            assert not is_answered or answer.result().body.return_code == 0
            site.node.ask(MessageType.REQUEST_DAEMON_STATUS)  # the steps process is done with the launch
        finally:
            site.stop(signal.SIGKILL)
            os.kill(first, signal.SIGKILL)
        assert answer.result().body.return_code == 0
        site.program("prolog", "true")
        site.start()
        until((site.work / "ran").exists)


@thorough_only
@pytest.mark.parametrize("refusal", [0, Errno.ESLURMD_CPU_BIND_ERROR])
def test_also_where_the_launch_was_handed_on_unless_a_further_node_has_refused_it(site, refusal):
    srun, further = Srun(site.signer, step_of(7)), FakeController(site.signer)
    further.answers = lambda _: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=refusal))
    site.sets(f"NodeName=n2 NodeAddr=127.0.0.1 Port={further.address[1]}")
    site.says("prolog", "$$", "exec sleep 600")
    site.start()
    site.jobs.add(7)
    request = make_request(
        MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"), VERSION, Signer(site.signer.key, USER.pw_uid, 0),
        time.time(), forward=Forward("n2", timeout_ms=5000, count=1),
    )  # fmt: skip
    with contextlib.closing(srun), contextlib.closing(further), ThreadPoolExecutor() as beside:
        answer = beside.submit(rpc.send, site.node.address, request)
        prolog = int(site.said("prolog"))
        further.wait_for(MessageType.REQUEST_LAUNCH_TASKS)
        time.sleep(0.5)  # nothing shows that the daemon has read the answer
        site.stop(signal.SIGKILL)
        os.kill(prolog, signal.SIGKILL)
        site.program("prolog", "true")
        if refusal:
            assert isinstance(answer.exception(), rpc.Unreachable)
        else:
            assert [(each.node_name, each.body.return_code) for each in answer.result().frame.ret_list] == [("n2", 0)]


@thorough_only
@pytest.mark.parametrize(
    ("is_cancelled", "told"), [(False, Errno.ESLURMD_PROLOG_FAILED), (True, Errno.ESLURMD_CREDENTIAL_REVOKED)]
)
def test_and_hears_later_why_its_step_does_not_begin(site, is_cancelled, told):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said; exit {int(not is_cancelled)}")
    site.start()
    srun = Srun(site.signer, step_of(7))
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(srun):
        assert node.ask(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
        assert site.said("prolog") == "begun"
        if is_cancelled:
            site.terminate(7)
        (site.place / "prolog.said").write_text("go\n")
        assert srun.launched().return_code == told
        assert srun.ended().return_code == (signal.SIGTERM if is_cancelled else 182 << 8)  # or srun exits with 0


@thorough_only
def test_srun_hears_of_a_failed_prolog_though_that_of_another_node_has_ended_the_job(site):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said; exit 3")
    site.start()
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(Srun(site.signer, step_of(7))) as srun, ThreadPoolExecutor() as beside:
        answer = beside.submit(node.ask, MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"))
        assert site.said("prolog") == "begun"
        site.terminate(7)
        (site.place / "prolog.said").write_text("go\n")
        assert (answer.result().body.return_code or srun.launched().return_code) == Errno.ESLURMD_PROLOG_FAILED


@thorough_only
def test_a_requeue_is_the_first_word_after_a_long_prolog_has_failed_and_an_end_the_last(site):
    def answer(heard):
        asked.append(heard.msg_type)
        is_requeue = heard.msg_type == MessageType.REQUEST_JOB_REQUEUE
        return MessageType.RESPONSE_SLURM_RC, ReturnCode(int(Errno.ESLURM_BATCH_ONLY) if is_requeue else 0)

    asked = []
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said; exit 3")
    site.start()
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(Srun(site.signer, step_of(7))) as srun:
        assert node.ask(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
        assert site.said("prolog") == "begun"
        site.controller.answers = answer
        (site.place / "prolog.said").write_text("go\n")
        site.controller.wait_for(MessageType.REQUEST_KILL_JOB)
    assert asked.index(MessageType.REQUEST_JOB_REQUEUE) < asked.index(MessageType.REQUEST_STEP_COMPLETE)


@thorough_only
@pytest.mark.parametrize("is_long", [False, True])
def test_a_prolog_that_fails_before_a_step_sends_its_job_back_too(site, is_long):
    if is_long:
        site.says("prolog", "begun", f"read go < {site.place}/prolog.said; exit 3")
    else:
        site.program("prolog", "exit 3")
    site.start()
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(Srun(site.signer, step_of(7))) as srun:
        node.ask(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true"))
        if is_long:
            assert site.said("prolog") == "begun"
            (site.place / "prolog.said").write_text("go\n")
        assert site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record.flags & JobStateFlag.LAUNCH_FAILED


@thorough_only
@pytest.mark.parametrize("left", ["a note", "a script that runs"])
def test_a_new_daemon_runs_no_prolog_under_a_job_that_has_had_it(site, left):
    site.program("prolog", f"echo ran >> {site.place}/runs")
    site.start()
    if left == "a note":
        assert (
            site.node.code(MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7)))
            == 0
        )
        site.controller.wait_for(MessageType.REQUEST_COMPLETE_PROLOG)
    else:
        site.launch(7, "echo begun; exec sleep 600")
        until((site.work / "slurm-7.out").exists)
        for note in site.place.glob("**/prologs/7"):
            note.unlink()
    site.stop(signal.SIGKILL)
    site.start()
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(Srun(site.signer, step_of(7))) as srun:
        assert node.ask(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
    assert (site.place / "runs").read_text() == "ran\n"
    site.terminate(7)
    assert not list(site.place.glob("**/prologs/7"))


@thorough_only
def test_a_job_that_has_lost_the_node_and_waits_again_has_its_epilog_there_once(site):
    site.program("epilog", f"echo $SLURM_JOB_ID $SLURM_JOB_USER >> {site.place}/runs")
    site.start()
    site.launch(7, "sleep 600")
    without_nodes = {"has_slurm_cred": 0, "job_uid": USER.pw_uid, "job_gid": USER.pw_gid}
    assert (site.terminate(7, **without_nodes), site.epilog(7)) == (0, 0)
    until(lambda: site.terminate(7, **without_nodes) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)
    assert (site.place / "runs").read_text() == f"7 {USER.pw_name}\n"


@thorough_only
@pytest.mark.parametrize("left", ["a note", "a script that runs"])
def test_so_has_one_that_the_controller_has_forgotten(site, left):
    site.program("prolog", "true")
    site.program("epilog", f"echo $SLURM_JOB_ID $SLURM_JOB_USER $SLURM_JOB_GID >> {site.place}/runs")
    site.start()
    if left == "a note":
        site.node.code(MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7)))
        site.controller.wait_for(MessageType.REQUEST_COMPLETE_PROLOG)
    else:
        site.launch(7, "sleep 600")
        until((site.work / "slurm-7.out").exists)
    site.stop(signal.SIGKILL)
    site.start()
    gone = Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
    assert site.node.code(MessageType.REQUEST_ABORT_JOB, kill(8)) == gone
    assert (site.node.code(MessageType.REQUEST_ABORT_JOB, kill(7)), site.epilog(7)) == (0, 0)
    until(lambda: site.node.code(MessageType.REQUEST_ABORT_JOB, kill(7)) == gone)
    assert (site.place / "runs").read_text() == f"7 {USER.pw_name} {USER.pw_gid}\n"


@thorough_only
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_step_that_was_on_its_way_when_its_job_was_suspended_stops_too(site, is_restarted):
    site.start()
    site.jobs.add(7)
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    with contextlib.closing(Srun(site.signer, step_of(7))) as srun:
        request = srun.request("sleep", "600")
        site.node.code(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=0))
        if is_restarted:
            site.stop(signal.SIGKILL)
            site.start()
        assert node.ask(MessageType.REQUEST_LAUNCH_TASKS, request).body.return_code == 0
        task = psutil.Process(srun.launched().local_pids[0])
        until(lambda: task.status() == psutil.STATUS_STOPPED)
        site.node.code(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=1))
        until(lambda: task.status() != psutil.STATUS_STOPPED)
    assert not list(site.place.glob("**/pauses/7"))


@thorough_only
def test_srun_hears_of_the_launch_of_a_step_that_is_suspended_while_it_opens_its_files(site):
    site.start()
    site.jobs.add(7)
    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    os.mkfifo(slow := site.place / "slow")
    slow.chmod(0o666)
    with contextlib.closing(Srun(site.signer, step_of(7))) as srun:
        request = srun.request("sleep", "600", ofname=str(slow))
        site.node.code(MessageType.REQUEST_SUSPEND_INT, SuspendStep(job_id=7, op=0))
        assert node.ask(MessageType.REQUEST_LAUNCH_TASKS, request).body.return_code == 0
        time.sleep(SUSPEND_NOTICE_S + 1)  # by then whatever is to be stopped is
        with open(os.open(slow, os.O_RDONLY | os.O_NONBLOCK)):
            task = psutil.Process(srun.launched().local_pids[0])
            until(lambda: task.status() == psutil.STATUS_STOPPED)


@thorough_only
def test_a_job_waits_while_a_forgotten_one_of_its_number_has_its_epilog(site):
    site.says("epilog", "begun", f"read go < {site.place}/epilog.said")
    site.start()
    site.launch(7, "true", start_s=1000)
    site.ended(7)
    site.node.code(MessageType.REQUEST_ABORT_JOB, kill(7, ago_s=5))
    assert site.said("epilog") == "begun"
    answer = site.launch(7, "exit 4", start_s=2000)
    (site.place / "epilog.said").write_text("go\n")
    assert (answer, site.epilog(7)) == (Errno.ESLURMD_CREDENTIAL_REVOKED, 0)
    until(lambda: site.launch(7, "exit 4", start_s=2000) == 0)
    assert site.ended(7).job_rc == 4 << 8


@thorough_only
def test_a_forgotten_job_is_not_told_that_it_is_requeued(site):
    site.start()
    site.launch(7, "echo begun; exec sleep 600")
    until(lambda: (site.work / "slurm-7.out").exists() and site.output(7))
    site.node.code(MessageType.REQUEST_ABORT_JOB, kill(7, state=0))
    site.ended(7)
    assert "CANCELLED" in site.output(7)
    assert "REQUEUE" not in site.output(7)


@thorough_only
@pytest.mark.parametrize("is_restarted", [False, True], ids=["under a script", "between two steps, by a restart"])
def test_a_prolog_that_is_put_into_the_configuration_does_not_run_under_a_job_that_has_begun(site, is_restarted):
    def step(number):
        with contextlib.closing(Srun(site.signer, step_of(7, number))) as srun:
            assert node.ask(MessageType.REQUEST_LAUNCH_TASKS, srun.request("true")).body.return_code == 0
            site.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE)

    node = Node(site.node.address, Signer(site.signer.key, USER.pw_uid, USER.pw_uid))
    site.program("prolog", f"echo $SLURM_JOB_ID >> {site.place}/runs")
    site.changes("Prolog=", "#Prolog=")
    site.start()
    if is_restarted:
        step(0)
    else:
        site.launch(7, "exec sleep 600")
    site.changes("#Prolog=", "Prolog=")
    if is_restarted:
        site.stop()
        site.start()
    step(1)
    site.launch(8, "true")
    site.ended(8)
    assert (site.place / "runs").read_text() == "8\n"


@thorough_only
def test_one_that_is_taken_out_while_it_runs_is_waited_for(site):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said")
    site.start()
    site.node.code(MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7)))
    assert site.said("prolog") == "begun"
    site.changes("Prolog=", "#Prolog=")
    site.launch(7, "true")
    waits = (site.place / "spool" / "job00007.0.batch" / "waits").exists()
    (site.place / "prolog.said").write_text("go\n")
    assert (waits, site.ended(7).job_rc) == (True, 0)


@thorough_only
def test_so_is_an_epilog(site):
    site.says("epilog", "begun", f"read go < {site.place}/epilog.said; exit 1")
    site.start()
    site.terminate(7)
    assert site.said("epilog") == "begun"
    site.changes("Epilog=", "#Epilog=")
    answer = site.terminate(7)
    (site.place / "epilog.said").write_text("go\n")
    assert (answer, site.epilog(7)) == (0, Errno.ESLURMD_EPILOG_FAILED)


@thorough_only
def test_a_prolog_that_has_failed_unheard_drains_the_node_under_the_next_daemon(site):
    site.program("prolog", "exit 3")
    site.start()
    site.controller.answers = lambda heard: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=11))
    site.launch(7, "true")
    site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7)
    site.stop(signal.SIGKILL)
    site.controller.answers = None
    site.start()
    assert site.controller.wait_for(MessageType.REQUEST_UPDATE_NODE).record.reason == "Prolog error"


@thorough_only
def test_an_epilog_that_fails_is_reported(site):
    site.program("epilog", "exit 1")
    site.start()
    site.launch(7, "true")
    site.ended(7)
    site.terminate(7)
    assert site.epilog(7) == Errno.ESLURMD_EPILOG_FAILED


@thorough_only
def test_more_epilogs_than_the_daemon_may_have_files_take_turns(site):
    site.program("epilog", f"while [ ! -e {site.place}/go ]; do sleep 0.2; done")
    limited, jobs = ["sh", "-c", 'ulimit -n 64; exec "$@"', "sh", *site.command()], range(1, 71)
    with site.log.open("ab") as log:
        site.process = subprocess.Popen(limited, stdout=log, stderr=log)
    site.await_ready()
    try:
        assert {site.terminate(job_id) for job_id in jobs} == {0}
    finally:
        (site.place / "go").touch()
    assert {site.controller.wait_for(MessageType.MESSAGE_EPILOG_COMPLETE).record.return_code for _ in jobs} == {0}


@thorough_only
def test_a_node_that_ran_nothing_of_a_job_runs_its_epilog_all_the_same_but_once(site):
    site.says("epilog", "$SLURM_JOB_ID")
    site.start()
    assert site.terminate(8, start_time=1000) == 0
    assert (site.said("epilog"), site.epilog(8)) == ("8", 0)
    until(lambda: site.terminate(8, start_time=1000) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)  # once it is reported
    assert site.terminate(8, start_time=2000) == 0
    assert site.said("epilog") == "8"


def test_a_prolog_that_the_controller_asks_for_is_run_once_and_the_launch_waits_for_it(site):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said")
    site.start()
    request = PrologLaunch(job_id=7, nodes="n1", slurm_cred=site.credential(7), work_dir="/")
    assert site.node.code(MessageType.REQUEST_LAUNCH_PROLOG, request) == 0
    assert site.said("prolog") == "begun"
    site.launch(7, "exit 5")
    (site.place / "prolog.said").write_text("go\n")
    assert site.controller.wait_for(MessageType.REQUEST_COMPLETE_PROLOG, 7).record.prolog_rc == 0
    assert site.ended(7).job_rc == 5 << 8


@thorough_only
def test_the_extern_step_of_a_job_that_ends_during_its_prolog_was_not_killed(site):
    site.sets("PrologFlags=Contain")
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said")
    site.start()
    request = PrologLaunch(job_id=7, nodes="n1", slurm_cred=site.credential(7), work_dir="/")
    assert site.node.code(MessageType.REQUEST_LAUNCH_PROLOG, request) == 0
    assert (site.said("prolog"), site.terminate(7)) == ("begun", 0)
    (site.place / "prolog.said").write_text("go\n")
    assert site.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 0


def test_health_is_checked_before_the_node_registers_and_when_asked(site):
    site.says("health", "checked $SLURMD_NODENAME")
    site.start()
    assert site.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS) == []
    assert site.said("health") == "checked n1"
    site.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    assert site.node.code(MessageType.REQUEST_HEALTH_CHECK) == 0
    assert site.said("health") == "checked n1"


@thorough_only
def test_the_reboot_program_gets_the_features_that_the_node_shall_have(site):
    site.program("reboot", f'echo "$#" "$1" > {site.place}/reboot.said')
    site.start()
    with pytest.raises(rpc.NoAnswer):
        site.node.ask(MessageType.REQUEST_REBOOT_NODES, RebootRequest(features="fast,big", node_list="n1"))
    assert site.said("reboot") == "1 fast,big"


def test_the_reboot_program_may_have_arguments_of_its_own(tmp_path):
    upkeep._reboot(f"cd {tmp_path} && touch now", "a;b c", "")
    assert {each.name for each in tmp_path.iterdir()} == {"now", "a;b c"}
