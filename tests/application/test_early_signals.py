"""Signals that come while a daemon starts or ends: a reload right after a start, or logrotate at a boot."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from tests.application.controllers import write_config
from tests.thorough import thorough_only

PROGRAMS = [
    "main foreground --config slurm.conf",
    "flurmd -D --config slurm.conf",
    "slurmctld -D",
    "slurmd -D",
    "slurmdbd -D",
]
LATE = """
import signal, threading
from flurm.cli.daemons import daemon, early_signals
early_signals.put_off()
signal.raise_signal(signal.SIGHUP)
obeyed = threading.Semaphore(0)
daemon.on_signals({signal.SIGUSR2: lambda: print("not sent")})
daemon.on_signals({signal.SIGHUP: obeyed.release})
daemon.on_signals({signal.SIGHUP: lambda: print("twice")})
assert obeyed.acquire(timeout=20)
"""
CONTROLLER = """
import signal, sys, threading
from flurm.application import Application
from flurm.cli.main import main

def send(number):
    before = set(threading.enumerate())
    signal.raise_signal(number)
    for each in set(threading.enumerate()) - before:
        if each.is_alive():  # another thread may just be starting one
            each.join(5)

{change}
sys.exit(main())
"""


@thorough_only
@pytest.mark.parametrize("program", PROGRAMS)
def test_no_signal_that_a_daemon_takes_ends_one_that_is_starting(tmp_path, program):
    for name in ("slurm.conf", "slurmdbd.conf"):
        (tmp_path / name).write_text("nonsense\n")
    argv = [sys.executable, "-X", "importtime", "-m", *f"flurm.cli.{program}".split()]
    env = os.environ | {"SLURM_CONF": str(tmp_path / "slurm.conf")}
    with subprocess.Popen(argv, cwd=tmp_path, env=env, stderr=subprocess.PIPE, text=True) as daemon:
        next(line for line in daemon.stderr if "msgspec" in line)
        for each in (signal.SIGHUP, signal.SIGUSR2, signal.SIGUSR1):
            daemon.send_signal(each)
        last_words = daemon.stderr.read().splitlines()[-1:]
    assert (daemon.returncode, ".conf" in "".join(last_words)) == (1, True)


@thorough_only
def test_a_signal_that_came_before_anybody_could_act_on_it_is_obeyed_once():
    done = subprocess.run([sys.executable, "-c", LATE], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


def controller(place, change: str) -> subprocess.CompletedProcess[str]:
    """One that runs to its end, with a statement that has it get signals at a certain moment."""
    argv = [sys.executable, "-c", CONTROLLER.format(change=change), "foreground", "--config", str(write_config(place))]
    return subprocess.run(argv, capture_output=True, text=True, timeout=90, check=False)


@thorough_only
def test_a_controller_that_serves_clients_ends_in_order_though_its_start_is_not_over(tmp_path):
    done = controller(tmp_path, "Application._await_http = lambda _: send(signal.SIGTERM)")
    assert (done.returncode, '"controller is stopping"' in done.stderr + done.stdout) == (0, True), done.stderr


@thorough_only
def test_a_sighup_to_a_controller_that_is_ending_is_no_error(tmp_path):
    ends = "stop = Application.stop; Application.stop = lambda self: (stop(self), send(signal.SIGHUP))"
    done = controller(tmp_path, f"Application.wait = lambda _: 'told'; {ends}")
    assert (done.returncode, '"error"' in done.stderr + done.stdout) == (0, False)


@thorough_only
@pytest.mark.parametrize("goes_on", ["start(self)", "sys.exit(0)"], ids=["comes up", "ends by itself"])
def test_flurm_stop_waits_for_a_controller_that_has_no_socket_yet(tmp_path, goes_on):
    path = str(write_config(tmp_path))
    slow = (
        "from flurm import preparing; start = preparing.read\n"
        f"preparing.read = lambda self: (print('reads', flush=True), input(), {goes_on})[2]"
    )
    argv = [sys.executable, "-c", CONTROLLER.format(change=slow), "foreground", "--config", path]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(argv, stdin=subprocess.PIPE, **pipes) as daemon:
        try:
            next(line for line in daemon.stdout if line == "reads\n")
            with subprocess.Popen([sys.executable, "-m", "flurm.cli.main", "stop", "--config", path], **pipes) as stop:
                first = stop.stdout.readline()
                print(file=daemon.stdin, flush=True)
                rest = stop.stdout.read()
            assert ("waiting" in first, rest, stop.returncode, daemon.wait(5)) == (True, "stopped\n", 0, 0)
        finally:
            daemon.terminate()


HALTS = """
import os, sys

def halt(event, given):
    if event == "import" and given[0] == {module!r} and "foreground" in sys.argv:
        with open({gate!r}) as gate:
            "waiting" in gate.read() or os._exit(1)

sys.addaudithook(halt)
"""
STARTER = """
import sys
from flurm.cli import start
from flurm.cli.main import main

begin = start._begun
start._begun = lambda *given: (print("begins", flush=True), input(), {goes_on})[2]
sys.exit(main())
"""


@thorough_only
@pytest.mark.parametrize("goes_on", ["begin(*given)", "sys.exit(1)", "start.os._exit(1)"])
def test_flurm_stop_waits_for_a_flurm_start_whose_controller_has_no_lock_yet(tmp_path, goes_on):
    path = str(write_config(tmp_path, embedded_node=True))
    stopping = [sys.executable, "-m", "flurm.cli.main", "stop", "--config", path]
    argv = [sys.executable, "-c", STARTER.format(goes_on=goes_on), "start", "--config", path]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    try:
        with subprocess.Popen(argv, stdin=subprocess.PIPE, **pipes) as start:
            assert start.stdout.readline() == "begins\n"
            with subprocess.Popen(stopping, **pipes) as stop:
                first = stop.stdout.readline()
                print(file=start.stdin, flush=True)
                rest = stop.stdout.read()
            said = start.stdout.read()
    finally:
        again = subprocess.run(stopping, check=False, **pipes)
    assert ("waiting" in first, rest, stop.returncode) == (True, "stopped\n", 0)
    assert "no controller is running" in again.stdout and "cannot run jobs yet" not in said


@thorough_only
@pytest.mark.parametrize("command", ["foreground", "start"], ids=["a bare foreground", "a start that was killed"])
def test_flurm_stop_waits_for_a_controller_that_still_loads_its_code(tmp_path, command):
    path, gate = str(write_config(tmp_path)), tmp_path / "gate"
    os.mkfifo(gate)
    (tmp_path / "sitecustomize.py").write_text(
        HALTS.format(gate=str(gate), module="flurm.application" if command == "foreground" else "click")
    )
    flurm = [sys.executable, "-m", "flurm.cli.main"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    env = os.environ | {"PYTHONPATH": str(tmp_path)}
    with subprocess.Popen([*flurm, command, "--config", path], env=env) as starter:
        with gate.open("w") as verdict:
            if command == "start":
                starter.kill()
                starter.wait()
            stop = subprocess.Popen([*flurm, "stop", "--config", path], **pipes)
            verdict.write(first := stop.stdout.readline())
        with stop:
            assert ("waiting" in first, stop.stdout.read()) == (True, "stopped\n")
