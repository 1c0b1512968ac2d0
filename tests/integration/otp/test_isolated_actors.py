"""Actors in child OS processes behave like any other process of their system."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading

import psutil
import pytest
import structlog

from flurm.otp import (
    ONE_FOR_ALL,
    ONE_FOR_ONE,
    REST_FOR_ONE,
    TIMEOUT,
    Child,
    Dispatcher,
    Down,
    Exit,
    NoProcess,
    ProcessDown,
    Response,
    StartError,
    Supervisor,
    System,
    debug,
)
from flurm.otp.isolation import os_process
from flurm.otp.runtime.sim import Simulation
from flurm.otp.upgrade import UpgradeError
from flurm.watchdog.monitor import Watchdog
from flurm.watchdog.policy import StallRule
from tests.support.otp.actors import Counter, running_system
from tests.support.otp.isolated_actors import Isolated
from tests.support.otp.upgradable_app import COUNTER, UpgradableApp
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


def children():
    found = set()
    for child in psutil.Process().children():
        with contextlib.suppress(psutil.NoSuchProcess):
            found |= {child.pid} if os_process.ENTRY_POINT in child.cmdline() else set()
    return found


@pytest.fixture
def system():
    with running_system(Child("witness", Counter), Child("a", Isolated, {"witness": "witness"})) as system:
        yield system
    assert not children()


def test_calls_and_casts_run_in_order_in_another_os_process(system):
    for number in range(3):
        system.cast("a", number)
    assert system.call("a", "seen") == [0, 1, 2]
    assert {system.call("a", "pid")} == children()
    assert system.call("a", ("echo", large := os.urandom(3 << 20))) == large
    assert system.actor_ref("a").ask(("echo", 1), timeout=10) == 1


def test_callbacks_use_the_runtime_as_their_process(system):
    assert system.call("a", ("method", "call", "witness", "hello")) == "hello"
    system.call("a", "continue")
    wait_until(lambda: len(debug.get_state(system, "a")) == 2)
    system.call("a", ("method", "send_request", "witness", "question", "tag"))
    wait_until(lambda: len(debug.get_state(system, "a")) == 3)
    system.call("a", ("method", "send_after", 0.01, "timer"))
    wait_until(lambda: len(debug.get_state(system, "a")) == 4)
    assert system.call("a", "seen") == ["continued", TIMEOUT, Response("tag", "question"), "timer"]
    timer = system.call("a", ("method", "send_after", 100, "never"))
    assert system.call("a", ("method", "cancel_timer", timer)) > 0


def test_background_thread_calls_and_replies(system):
    assert system.call("a", ("relay", "witness", "hello")) == "hello"


def test_monitor_and_link_report_exits():
    with running_system(Child("a", Isolated, {"trap": True})) as system:
        other = system.spawn(Counter)
        ref = system.call("a", ("method", "monitor", other))
        system.call("a", ("method", "link", other))
        system.kill(other)
        assert set(system.call("a", "seen")) == {Exit(other, "killed"), Down(ref, other, other, "killed")}


@thorough_only
def test_failure_of_a_linked_process_ends_the_os_process(system):
    before, other = system.call("a", "pid"), system.spawn(Counter)
    system.call("a", ("method", "link", other))
    system.kill(other)
    wait_until(lambda: system.epoch("a") == 2)
    assert not psutil.pid_exists(before)


def test_exception_reaches_the_caller_and_terminate_runs(system):
    with pytest.raises(ProcessDown, match="ValueError: boom") as down:
        system.call("a", "boom")
    assert "in do_boom" in down.value.reason.traceback
    assert system.call("witness", "seen") == [("terminated", "ValueError: boom")]


def test_error_of_the_runtime_keeps_its_type(system):
    with pytest.raises(ProcessDown) as down:
        system.call("a", ("method", "call", "nobody", "hello"))
    assert isinstance(down.value.reason.exception, NoProcess)


@thorough_only
def test_result_that_cannot_be_copied_crashes_the_actor(system):
    with pytest.raises(ProcessDown, match="cannot copy the result to another process"):
        system.call("a", "unpicklable")


def test_stop_replies_after_terminate(system):
    assert system.call("a", "stop") == "bye"
    assert system.call("witness", "seen") == [("terminated", "normal")]


@pytest.mark.parametrize(("how", "reason"), [("raise", "ValueError: bad init"), ("stop", "not today")])
def test_failed_init_leaves_no_os_process(how, reason):
    with pytest.raises(StartError, match=reason):
        System().spawn(Isolated, {"init": how})
    assert not children()


@thorough_only
@pytest.mark.parametrize(
    ("strategy", "epochs"), [(ONE_FOR_ONE, [1, 2, 1]), (REST_FOR_ONE, [1, 2, 2]), (ONE_FOR_ALL, [2, 2, 2])]
)
def test_killed_os_process_is_restarted_by_the_strategy(strategy, epochs):
    with running_system(Child("a", Counter), Child("b", Isolated), Child("c", Counter), strategy=strategy) as system:
        os.kill(system.call("b", "pid"), signal.SIGKILL)
        wait_until(lambda: [system.epoch(name) for name in "abc"] == epochs)
        assert system.call("b", "epoch") == 2


@thorough_only
def test_frozen_os_process_is_replaced_and_its_caller_is_told(system, monkeypatch):
    monkeypatch.setattr(os_process, "MAX_MISSED_TICKS", 2)
    os.kill(frozen := system.call("a", "pid"), signal.SIGSTOP)
    with pytest.raises(ProcessDown, match="without a response"):
        system.call("a", "pid", 30)
    assert not psutil.pid_exists(frozen)


@thorough_only
def test_watchdog_restarts_a_spinning_callback(system):
    watchdog, spinning = Watchdog(system, {"a": StallRule(0.05, 0.1)}), system.call("a", "pid")
    system.actor_ref("a").ask("spin", block=False)
    system.cast("a", "queued")
    wait_until(lambda: watchdog.wait(threading.Event(), 0.05) or system.epoch("a") == 2)
    wait_until(lambda: not psutil.pid_exists(spinning))


@thorough_only
def test_os_process_exits_with_its_parent():
    program = (
        "import os; from flurm.otp import System; from tests.support.otp.isolated_actors import Isolated;"
        "system = System(); print(system.call(system.spawn(Isolated), 'pid'), flush=True); os.kill(os.getpid(), 9)"
    )
    # This returns only once the child has closed the pipe too.
    result = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, timeout=60, check=False)
    assert int(result.stdout) > 0


def test_tree_and_debug_requests_see_the_actor(system):
    assert system.tree()[0]["children"][1]["os_pid"] == system.call("a", "pid")
    assert debug.replace_state(system, "a", lambda state: [*state, "added"]) == ["added"]
    status = debug.get_status(system, "a")
    assert (status.module, status.state) == (f"{Isolated.__module__}:Isolated", {"seen": 1})


def test_socket_is_passed_as_a_descriptor(system):
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            system.call("a", ("write", theirs))
        assert ours.makefile("rb").read() == b"from the child"


def test_log_events_go_to_the_parents_log(system):
    with structlog.testing.capture_logs() as logs:
        system.call("a", "log")
        wait_until(lambda: logs)
    assert logs == [{"event": "something happened", "count": 3, "process": "a", "log_level": "warning"}]


def test_parent_forgets_the_senders_of_answered_calls(system):
    for _ in range(50):
        system.call("a", "pid")
    wait_until(lambda: system.call("a", "pid") and len(system.find("a").state._objects) < 25)


def test_dispatcher_never_runs_an_isolated_actor_on_its_shared_thread():
    system = Dispatcher(dispatches=lambda module: True)
    try:
        assert system.call(system.spawn(Isolated), "pid") != os.getpid()
    finally:
        system.stop()


def test_simulator_runs_the_actor_in_process():
    system = Simulation(seed=1)
    system.start(Supervisor(children=(Child("a", Isolated),)), name="root")
    assert system.call("a", "pid") == os.getpid()
    system.stop()


ISOLATED_COUNTER = COUNTER.replace("vsn = 1", "vsn = 1\n    isolated = True").replace(
    '        if request == "count":',
    '        if request == "greet":\n'
    "            from . import helper\n"
    "            return Reply(helper.greet(), state)\n"
    '        if request == "count":',
)
MIGRATING_COUNTER = ISOLATED_COUNTER.replace("vsn = 1", "vsn = 2") + (
    "\n    def code_change(self, old_vsn, state, extra):\n"
    "        return State(state.count * 10 if old_vsn == 1 else state.count // 10)\n"
)


@pytest.fixture
def app(tmp_path):
    app = UpgradableApp(tmp_path, ISOLATED_COUNTER)
    app.system.terminate_child("sup", "b")
    app.call("a")
    yield app
    app.close()
    assert not children()


@thorough_only
def test_hot_upgrade_of_any_module_keeps_the_state(app):
    app.upgrader.upgrade(app.release("2", counter=ISOLATED_COUNTER, helper="def greet(): return 'upgraded'\n"))
    assert (app.call("a", "greet"), app.call("a", "count"), app.system.epoch("a")) == ("upgraded", 1, 1)
    wait_until(lambda: len(children()) == 1)


@thorough_only
def test_code_change_migrates_the_state_in_both_directions(app):
    release = app.release("2", counter=MIGRATING_COUNTER)
    app.upgrader.dry_run(release)
    assert app.call("a", "count") == 1
    app.upgrader.upgrade(release)
    assert app.call("a", "count") == 10
    app.upgrader.rollback()
    assert app.call("a", "count") == 1


@thorough_only
def test_failed_code_change_leaves_the_old_os_process_in_place(app):
    before = children()
    with pytest.raises(UpgradeError, match="ZeroDivisionError"):
        app.upgrader.upgrade(app.release("2", counter=MIGRATING_COUNTER.replace("* 10", "/ 0")))
    assert app.call("a") == 2
    wait_until(lambda: children() == before)
