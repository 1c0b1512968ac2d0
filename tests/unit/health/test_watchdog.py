"""The watchdog with real actors, and its messages to systemd."""

import itertools
import os
import socket
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from flurm.otp import Child, Dispatcher, GenServer, NoReply, Ok, Supervisor, System
from flurm.slurm import name_service
from flurm.watchdog import monitor
from flurm.watchdog.monitor import Watchdog
from flurm.watchdog.policy import Action, StallRule
from tests.support.waiting import wait_until


class Worker(GenServer):
    dispatched = True

    def init(self, args):
        return Ok(None)

    def handle_cast(self, work, state):
        work()
        return NoReply(state)


@pytest.fixture(params=[System, Dispatcher])
def system(request):
    system = request.param()
    system.start(Supervisor(children=(Child("worker", Worker),)), name="root")
    yield system
    system.stop()


@pytest.fixture
def release(system):
    """Block the worker until the returned event is set."""
    entered, release = threading.Event(), threading.Event()
    system.cast("worker", lambda: entered.set() or release.wait())
    assert entered.wait(30)
    yield release
    release.set()


def check(watchdog):
    return not watchdog.wait(threading.Event(), 0)


@pytest.mark.parametrize("spins", [False, True])
def test_stuck_actor_is_logged_and_restarted_and_its_handler_never_continues(system, spins):
    release, steps = threading.Event(), []

    def frozen_handler():
        try:
            steps.append("entered")
            while not (release.is_set() if spins else release.wait()):
                pass
            steps.append("continued")
        finally:
            steps.append("ended")

    system.cast("worker", frozen_handler)
    wait_until(lambda: steps)
    watchdog = Watchdog(system, {"worker": StallRule(0.01, 0.02)})
    with capture_logs() as logs:
        wait_until(lambda: check(watchdog) and system.epoch("worker") > 1)
    release.set()
    wait_until(lambda: "ended" in steps)
    assert steps == ["entered", "ended"]
    assert "frozen_handler" in next(entry["stack"] for entry in logs if entry["event"] == "actor is stuck")


def test_daemon_is_live_again_when_an_unrestartable_actor_continues(system, release):
    watchdog = Watchdog(system, {"Worker": StallRule(0.01, 0.02, can_restart=False, is_essential=True)})
    wait_until(lambda: check(watchdog) and not watchdog.is_live)
    release.set()
    wait_until(lambda: check(watchdog) and watchdog.is_live)
    assert system.epoch("worker") == 1


@pytest.mark.parametrize(
    ("gaps_s", "cpu_share", "is_stuck"),
    [([1] * 15, 1, True), ([1, 1, 1, 3600, 1], 1, False), ([1] * 100, 0.05, False)],
    ids=["running", "stopped", "starved"],
)
def test_only_time_in_which_the_daemon_could_run_counts(system, release, monkeypatch, gaps_s, cpu_share, is_stuck):
    monkeypatch.setattr(monitor, "time", SimpleNamespace(monotonic=itertools.accumulate(gaps_s).__next__))
    monkeypatch.setattr(monitor, "measure_cpu_share", lambda: cpu_share)
    watchdog = Watchdog(system, {"worker": StallRule(10)})
    for _ in gaps_s:
        check(watchdog)
    assert bool(watchdog.stuck) is is_stuck


def test_actor_that_waits_for_the_name_service_is_only_reported(system, monkeypatch):
    entered, release = threading.Event(), threading.Event()
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(name_service, "_look_up_gids", lambda _: entered.set() or (release.wait() and ()))
    monkeypatch.setattr(monitor, "time", SimpleNamespace(monotonic=itertools.count(1).__next__))
    monkeypatch.setattr(monitor, "measure_cpu_share", lambda: 1)
    watchdog = Watchdog(system, {"worker": StallRule(10, 20, is_essential=True)})
    system.cast("worker", lambda: name_service.groups_of(54321))
    assert entered.wait(30)
    for _ in range(50):
        check(watchdog)
    release.set()
    assert watchdog.actions == {Action.REPORT: 1}


DAEMON = """
import os, sys
from flurm.util import systemd
systemd.claim_environment()
assert not set(systemd.VARIABLES) & set(os.environ)
if len(sys.argv) == 1:
    os.execve(sys.executable, [*sys.orig_argv, "again"], systemd.exec_environment())
systemd.ping_watchdog()
systemd.notify_ready()
"""


@pytest.mark.parametrize(
    ("pid", "expected"), [("$$", [b"WATCHDOG_USEC=600000000"] * 2 + [b"WATCHDOG=1\nWATCHDOG_USEC=5"]), ("1", [])]
)
def test_systemd_watchdog_survives_an_exec_and_applies_only_to_its_process(tmp_path, pid, expected):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "s"))
        manager.settimeout(30)
        environment = os.environ | {"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "5"}
        command = ["sh", "-c", f'WATCHDOG_PID={pid} exec "$0" -c "$1"', sys.executable, DAEMON]
        subprocess.run(command, env=environment, check=True)
        assert list(iter(lambda: manager.recv(100), b"READY=1")) == expected
