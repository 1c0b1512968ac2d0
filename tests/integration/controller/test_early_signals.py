"""Signals during daemon startup or shutdown, such as an immediate reload or logrotate at boot."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.controller.in_process import write_config
from tests.thorough import thorough_only

PROGRAMS = [
    "main foreground --config slurm.conf",
    "flurmd -D --config slurm.conf",
    "slurmctld -D",
    "slurmd -D",
    "slurmdbd -D",
]
DEFERRED_SIGNAL_SCRIPT = """
import signal, threading
from flurm.cli.daemons import daemon, early_signals
early_signals.defer_signals()
signal.raise_signal(signal.SIGHUP)
handled = threading.Semaphore(0)
daemon.install_signal_handlers({signal.SIGUSR2: lambda: print("not sent")})
daemon.install_signal_handlers({signal.SIGHUP: handled.release})
daemon.install_signal_handlers({signal.SIGHUP: lambda: print("twice")})
assert handled.acquire(timeout=20)
"""
CONTROLLER_SCRIPT = """
import signal, sys, threading
from flurm.app.application import Application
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
def test_handled_signals_do_not_kill_starting_daemon(tmp_path, program):
    for name in ("slurm.conf", "slurmdbd.conf"):
        (tmp_path / name).write_text("nonsense\n")
    argv = [sys.executable, "-X", "importtime", "-m", *f"flurm.cli.{program}".split()]
    env = os.environ | {"SLURM_CONF": str(tmp_path / "slurm.conf")}
    with subprocess.Popen(argv, cwd=tmp_path, env=env, stderr=subprocess.PIPE, text=True) as daemon:
        next(line for line in daemon.stderr if "msgspec" in line)
        for signum in (signal.SIGHUP, signal.SIGUSR2, signal.SIGUSR1):
            daemon.send_signal(signum)
        last_line = daemon.stderr.read().splitlines()[-1:]
    assert (daemon.returncode, ".conf" in "".join(last_line)) == (1, True)


@thorough_only
def test_signal_received_before_handler_exists_is_handled_once():
    result = subprocess.run([sys.executable, "-c", DEFERRED_SIGNAL_SCRIPT], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (0, ""), result.stderr


def run_patched_controller(directory, change: str) -> subprocess.CompletedProcess[str]:
    """Run a controller until it exits, after executing `change`, which arranges for signals to be sent."""
    argv = [
        sys.executable,
        "-c",
        CONTROLLER_SCRIPT.format(change=change),
        "foreground",
        "--config",
        str(write_config(directory)),
    ]
    return subprocess.run(argv, capture_output=True, text=True, timeout=90, check=False)


@thorough_only
def test_sigterm_late_in_startup_stops_controller_gracefully(tmp_path):
    result = run_patched_controller(tmp_path, "Application._await_http = lambda _: send(signal.SIGTERM)")
    assert (result.returncode, '"controller is stopping"' in result.stderr + result.stdout) == (0, True), result.stderr


@thorough_only
def test_sighup_during_shutdown_logs_no_error(tmp_path):
    patch = "stop = Application.stop; Application.stop = lambda self: (stop(self), send(signal.SIGHUP))"
    result = run_patched_controller(tmp_path, f"Application.wait = lambda _: 'told'; {patch}")
    assert (result.returncode, '"error"' in result.stderr + result.stdout) == (0, False)


@thorough_only
@pytest.mark.parametrize("continuation", ["start(self)", "sys.exit(0)"], ids=["comes up", "ends by itself"])
def test_stop_waits_for_controller_without_control_socket(tmp_path, continuation):
    path = str(write_config(tmp_path))
    patch = (
        "from flurm.app import startup; start = startup.read_config_files\n"
        f"startup.read_config_files = lambda self: (print('reads', flush=True), input(), {continuation})[2]"
    )
    argv = [sys.executable, "-c", CONTROLLER_SCRIPT.format(change=patch), "foreground", "--config", path]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(argv, stdin=subprocess.PIPE, **pipes) as daemon:
        try:
            next(line for line in daemon.stdout if line == "reads\n")
            with subprocess.Popen([sys.executable, "-m", "flurm.cli.main", "stop", "--config", path], **pipes) as stop:
                first_line = stop.stdout.readline()
                print(file=daemon.stdin, flush=True)
                rest = stop.stdout.read()
            assert ("waiting" in first_line, rest, stop.returncode, daemon.wait(5)) == (True, "stopped\n", 0, 0)
        finally:
            daemon.terminate()


BLOCK_IMPORT_SCRIPT = """
import os, sys

def halt(event, args):
    if event == "import" and args[0] == {module!r} and "foreground" in sys.argv:
        with open({gate!r}) as gate:
            "waiting" in gate.read() or os._exit(1)

sys.addaudithook(halt)
"""
START_SCRIPT = """
import sys
from flurm.cli.cluster import start
from flurm.cli.main import main

begin = start._spawn_controller
start._spawn_controller = lambda *args: (print("begins", flush=True), input(), {continuation})[2]
sys.exit(main())
"""


@thorough_only
@pytest.mark.parametrize("continuation", ["begin(*args)", "sys.exit(1)", "start.os._exit(1)"])
def test_stop_waits_for_start_whose_controller_has_no_lock_yet(tmp_path, continuation):
    path = str(write_config(tmp_path, embedded_node=True))
    stop_args = [sys.executable, "-m", "flurm.cli.main", "stop", "--config", path]
    argv = [sys.executable, "-c", START_SCRIPT.format(continuation=continuation), "start", "--config", path]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    try:
        with subprocess.Popen(argv, stdin=subprocess.PIPE, **pipes) as start:
            assert start.stdout.readline() == "begins\n"
            with subprocess.Popen(stop_args, **pipes) as stop:
                first_line = stop.stdout.readline()
                print(file=start.stdin, flush=True)
                rest = stop.stdout.read()
            start_output = start.stdout.read()
    finally:
        second_stop = subprocess.run(stop_args, check=False, **pipes)
    assert ("waiting" in first_line, rest, stop.returncode) == (True, "stopped\n", 0)
    assert "no controller is running" in second_stop.stdout and "cannot run jobs yet" not in start_output


@thorough_only
@pytest.mark.parametrize("command", ["foreground", "start"], ids=["a bare foreground", "a start that was killed"])
def test_stop_waits_for_controller_that_is_still_importing(tmp_path, command):
    path, gate = str(write_config(tmp_path)), tmp_path / "gate"
    os.mkfifo(gate)
    (tmp_path / "sitecustomize.py").write_text(
        BLOCK_IMPORT_SCRIPT.format(
            gate=str(gate), module="flurm.app.application" if command == "foreground" else "click"
        )
    )
    flurm = [sys.executable, "-m", "flurm.cli.main"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    env = os.environ | {"PYTHONPATH": str(tmp_path)}
    with subprocess.Popen([*flurm, command, "--config", path], env=env) as starter:
        with gate.open("w") as gate_file:
            if command == "start":
                starter.kill()
                starter.wait()
            stop = subprocess.Popen([*flurm, "stop", "--config", path], **pipes)
            gate_file.write(first_line := stop.stdout.readline())
        with stop:
            assert ("waiting" in first_line, stop.stdout.read()) == (True, "stopped\n")
