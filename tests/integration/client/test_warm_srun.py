"""srun in a copy of the warm process behaves like srun in a fresh one."""

import contextlib
import os
import pty
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from flurm.client import native_launcher
from tests.support.client.launchers import TIMEOUT_S, Launchers, needs_launcher
from tests.support.controller.in_process import running_controller
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = needs_launcher
WAIT = "sh -c 'trap \"echo USR1\" USR1; echo ready; while :; do sleep 0.1; done'"
BOTH_WAYS = pytest.mark.parametrize("idle_s", [pytest.param(0, marks=thorough_only), 300])


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    directory = tmp_path_factory.mktemp("srun")
    with (
        running_controller(directory, embedded_node=True),
        Launchers(directory, FLURM_CONF=str(directory / "flurm.toml"), FLURM_WARM="300") as launchers,
    ):
        wait_until(lambda: launchers.check("sinfo -h -o %T") == "idle\n")
        yield launchers


def runs_srun_itself(pid):
    return "msgspec" in Path(f"/proc/{pid}/maps").read_text()


def find_copies(lab):
    return [process for process in lab.processes() if process.num_threads() > 1]


@contextlib.contextmanager
def running_step(lab, idle_s=300, prefix=""):
    with lab.spawn(f"{prefix} FLURM_WARM={idle_s} exec srun {WAIT}", process_group=0) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            assert runs_srun_itself(process.pid) == (not idle_s)
            assert {server.cmdline()[1] for server in lab.servers()} == {"-EPXutf8"}
            yield process
        finally:
            process.kill()
    wait_until(lambda: not lab.check("squeue -h"))


@BOTH_WAYS
def test_tasks_get_the_callers_input_directory_umask_and_variables(lab, idle_s):
    srun = f"FLURM_WARM={idle_s} ODD=ä srun sh -c 'cat; pwd; umask; echo $ODD >&2; exit 3'"
    out, error, status = lab.run(f"mkdir -p sub; cd sub; umask 027; {srun}", "a\n")
    assert (out, "ä" in error.splitlines(), status) == (f"a\n{lab.directory}/sub\n0027\n", True, 3)


@BOTH_WAYS
def test_killed_srun_leaves_no_job_and_no_process(lab, idle_s):
    with running_step(lab, idle_s) as process:
        assert f":{process.pid}\n" in lab.check("scontrol show step")
    wait_until(lambda: set(lab.workers()) == {each for server in lab.servers() for each in server.children(True)})
    wait_until(lambda: not any(worker.children() for worker in lab.workers()))


@thorough_only
@BOTH_WAYS
def test_signals_have_their_usual_effect(lab, idle_s):
    with running_step(lab, idle_s, "trap '' HUP;") as process:
        process.send_signal(signal.SIGHUP)
        process.send_signal(signal.SIGINT)
        wait_until(lambda: "one more within 1 sec" in process.stderr.readline())
        process.send_signal(signal.SIGUSR1)
        assert process.stdout.readline() == "USR1\n"
        process.terminate()
        assert "forcing job termination" in process.stderr.read()
        assert process.wait(TIMEOUT_S) == 137


@thorough_only
def test_suspension_stops_the_copy_and_a_kill_still_ends_it(lab):
    with running_step(lab) as process:
        both = psutil.Process(process.pid), *find_copies(lab)
        for signum, status in ((signal.SIGTSTP, "stopped"), (signal.SIGCONT, "sleeping"), (signal.SIGTSTP, "stopped")):
            process.send_signal(signum)
            wait_until(lambda status=status: [each.status() for each in both] == [status] * 2)
    wait_until(lambda: not find_copies(lab))


@thorough_only
def test_job_is_not_submitted_again_if_the_copy_dies(lab):
    with running_step(lab) as process:
        job = int(lab.check("squeue -h -o %i"))
        find_copies(lab)[0].kill()
        assert ("the warm process ended" in process.stderr.read(), process.wait(TIMEOUT_S)) == (True, 1)
    assert lab.check("srun printenv SLURM_JOB_ID") == f"{job + 1}\n"


@thorough_only
def test_step_outlives_the_warm_process(lab):
    with running_step(lab) as process:
        for server in lab.servers():
            for each in (*server.children(), server):
                each.kill()
        process.send_signal(signal.SIGUSR1)
        assert process.stdout.readline() == "USR1\n"


@thorough_only
@pytest.mark.parametrize("script", ["srun --prolog true echo once", "srun -i <(echo once) cat", "srun echo once <&-"])
def test_srun_that_needs_its_own_process_runs_once(lab, script):
    assert lab.check(script) == "once\n"


@thorough_only
@BOTH_WAYS
def test_terminal_is_read_in_the_foreground_only(lab, idle_s):
    primary, secondary = pty.openpty()
    seen = bytearray()

    def expect(text):
        while text not in seen:
            assert select.select([primary], [], [], TIMEOUT_S)[0], bytes(seen)
            seen.extend(os.read(primary, 1000))

    srun = f"FLURM_WARM={idle_s} srun sh -c 'echo ready; read x; echo got $x'"
    script = f"{srun} & wait $!; echo stopped; fg; echo end $?"
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), secondary)
    with subprocess.Popen(["setsid", "-cw", "bash", "-mc", script], env=lab.env, cwd=lab.directory, **streams):
        try:
            expect(b"ready\r\n")
            os.write(primary, b"line\n")
            expect(b"end 0")
        finally:
            os.close(primary), os.close(secondary)
    assert seen.index(b"stopped\r\n") < seen.index(b"got line")


@thorough_only
@pytest.mark.skipif(os.getuid() != 0, reason="needs root to act as another user")
def test_worker_does_not_serve_another_users_socket(lab):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind("")
        listen = "os.setuid(65534); socket.socket(fileno=0).listen(); os.write(1, b'x'); os.read(2, 1)"
        ours, theirs = socket.socketpair()
        argv = [sys.executable, "-c", f"import os, socket; {listen}"]
        with theirs, subprocess.Popen(argv, stdin=listener, stdout=theirs, stderr=theirs), ours:
            ours.recv(1)
            launcher = f"{native_launcher.PROGRAM} {sys.executable} -EPXutf8 pass srun"
            assert lab.run(f"{launcher} srun {listener.getsockname().hex()} '' true")[0] == ""
            with listener.accept()[0] as connection:
                assert connection.recv(64) == b""


PROXY_WITH_STRANGER = """
import os, socket, sys
from flurm.client import srun_proxy
def connect_as_stranger(argv, environment):
    stranger.connect(bytes.fromhex(argv[2]))
    stranger.send(srun_proxy.STARTED + b"%d" % os.getpid())
    return b"%d" % os.getppid()
stranger = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
srun_proxy._read_output = connect_as_stranger
srun_proxy.run([], {})
print("runs srun itself")
"""


def test_proxy_gives_its_streams_only_to_the_worker_that_the_launcher_names():
    output = subprocess.check_output([sys.executable, "-c", PROXY_WITH_STRANGER], timeout=TIMEOUT_S)
    assert output == b"runs srun itself\n"
