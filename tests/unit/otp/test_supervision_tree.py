"""Supervised processes on threads: restarts, shutdown, kills, load."""

import threading
import time

import pytest

from flurm.otp import (
    BRUTAL,
    ONE_FOR_ALL,
    REST_FOR_ONE,
    SIMPLE_ONE_FOR_ONE,
    TEMPORARY,
    CallError,
    Child,
    NoProcess,
    NotRunning,
    OtpError,
    ProcessDown,
    Refused,
    StartError,
    Supervisor,
    System,
)
from tests.support.otp.actors import Counter, Recorder, SlowToTerminate, match_event, record_events, running_system
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

COUNTER = "tests.support.otp.actors:Counter"
SPEC = Supervisor(ONE_FOR_ALL, children=(Child("x", COUNTER), Child("y", COUNTER)))


def test_the_whole_tree_runs_when_start_returns():
    with running_system(Child("a", COUNTER), Child("sub", "tests.unit.otp.test_supervision_tree:SPEC")) as system:
        assert [system.call(name, name) for name in "axy"] == ["a", "x", "y"]


def test_nested_init_failure_is_reported_and_stops_started_processes():
    ended, system = Recorder(), System()
    system.env["terminated"] = ended
    bad = Supervisor(children=(Child("b", Counter), Child("c", Counter, {"init": "stop"})))
    with pytest.raises(StartError) as error:
        system.start(Supervisor(children=(Child("a", Counter), Child("sub", bad))), name="root")
    inner = ("shutdown", ("failed_to_start_child", "c", "not today"))
    assert error.value.reason == ("shutdown", ("failed_to_start_child", "sub", inner))
    assert ended.seen == [("b", "shutdown"), ("a", "shutdown")]
    assert system.processes() == []
    system.stop()


def test_missing_child_module_raises_start_error():
    system = System()
    with pytest.raises(StartError, match="no_such_module"):
        system.start(Supervisor(children=(Child("a", "no_such_module:Actor"),)))
    system.stop()


def test_stop_terminates_children_in_reverse_order():
    ended = Recorder()
    with running_system(Child("a", Counter), Child("sub", SPEC), Child("b", Counter)) as system:
        system.env["terminated"] = ended
    assert [name for name, _ in ended.seen] == ["b", "y", "x", "a"]
    assert {reason for _, reason in ended.seen} == {"shutdown"}
    assert system.processes() == []
    with pytest.raises(NotRunning):
        system.spawn(Counter)


def test_a_crashed_child_is_restarted_under_its_name_with_a_new_pid():
    with running_system(Child("a", Counter), Child("b", Counter)) as system:
        recorder, old, other = record_events(system), system.whereis("a"), system.whereis("b")
        with pytest.raises(ProcessDown):
            system.call("a", "boom")
        assert recorder.wait_for(match_event("restarted", "a")).supervisor == "root"
        assert system.whereis("a") not in (None, old)
        assert system.whereis("b") is other
        with pytest.raises(NoProcess):
            system.call(old, 1)


def test_rest_for_one_restarts_later_children():
    with running_system(*(Child(name, Counter) for name in "abc"), strategy=REST_FOR_ONE) as system:
        recorder, before = record_events(system), {name: system.whereis(name) for name in "abc"}
        system.kill("b")
        recorder.wait_for(match_event("restarted", "b"))
        assert [system.whereis(name) is before[name] for name in "abc"] == [True, False, False]


def test_intensity_exceeded_escalates_to_parent_supervisor():
    sub = Supervisor(intensity=2, period_s=60, children=(Child("x", Counter), Child("y", Counter)))
    with running_system(Child("a", Counter), Child("sub", sub)) as system:
        recorder, sibling, y = record_events(system), system.whereis("a"), system.whereis("y")
        for times in (1, 2):
            system.kill("x")
            recorder.wait_for(match_event("restarted", "x"), times)
        assert system.whereis("y") is y
        system.kill("x")
        recorder.wait_for(match_event("restarted", "sub"))
        assert system.whereis("y") not in (None, y)
        assert system.whereis("a") is sibling


def test_intensity_exceeded_at_the_root_ends_the_tree():
    with running_system(Child("a", Counter), intensity=0) as system:
        root = system.find("root")
        system.kill("a")
        assert root.actor_stopped.wait(10) and root.reason == "shutdown"


def test_killed_supervisor_restarts_with_new_children():
    with running_system(Child("a", Counter), Child("sub", SPEC)) as system:
        recorder = record_events(system)
        before = {name: system.whereis(name) for name in ("sub", "x", "y")}
        system.kill("sub")
        recorder.wait_for(match_event("restarted", "sub"))
        assert all(system.whereis(name) not in (None, pid) for name, pid in before.items())
        assert [node["restarts"] for node in system.tree()[0]["children"]] == [0, 1]


def test_slowly_exiting_orphan_causes_no_extra_restart():
    gate = threading.Event()
    sub = Supervisor(children=(Child("slow", SlowToTerminate, {"gate": gate}),))
    with running_system(Child("sub", sub), intensity=1) as system:
        recorder, old = record_events(system), system.find("slow")
        system.kill("sub")
        assert not old.actor_stopped.is_set()
        gate.set()
        recorder.wait_for(match_event("restarted", "sub"))
        assert old.actor_stopped.is_set()
        assert system.tree()[0]["children"][0]["restarts"] == 1


def test_child_is_killed_after_shutdown_timeout():
    gate = threading.Event()
    with running_system(Child("slow", SlowToTerminate, {"gate": gate}, shutdown_ms=10)) as system:
        process = system.find("slow")
        system.terminate_child("root", "slow")
        assert process.reason == "killed"
        gate.set()


def test_shutdown_brutal_does_not_run_terminate():
    ended = Recorder()
    with running_system(Child("a", Counter, shutdown_ms=BRUTAL), Child("b", Counter)) as system:
        system.env["terminated"] = ended
    assert ended.seen == [("b", "shutdown")]


def test_failed_restarts_are_retried_through_the_mailbox():
    failures = [1, 1, 1]

    class Flaky(Counter):
        def init(self, args):
            if self.system.env.get("armed") and failures:
                failures.pop()
                raise OSError("not yet")
            return super().init(args)

    with running_system(Child("a", Flaky), Child("b", Counter)) as system:
        recorder = record_events(system)
        system.env["armed"] = True
        system.kill("a")
        recorder.wait_for(match_event("restarted", "a"))
        assert failures == []
        assert system.call("a", 1) == 1


def test_child_administration_from_outside():
    with running_system(Child("a", Counter)) as system:
        pid = system.start_child("root", Child("b", Counter))
        assert system.whereis("b") is pid
        with pytest.raises(Refused) as error:
            system.start_child("root", Child("b", Counter))
        assert error.value.reason == ("already_started", pid)
        system.terminate_child("root", "b")
        assert system.which_children("root")[1] == ("b", None, "worker")
        assert system.restart_child("root", "b") is system.whereis("b")
        system.terminate_child("root", "b")
        system.delete_child("root", "b")
        assert system.count_children("root") == {"specs": 1, "active": 1, "supervisors": 0, "workers": 1}


def test_child_administration_from_inside_an_actor():
    with running_system(Child("a", Counter)) as system:
        pid = system.call("a", ("run", lambda actor: actor.system.start_child("root", Child("b", Counter))))
        assert system.whereis("b") is pid


def test_actor_can_request_its_own_termination():
    with running_system(Child("a", Counter)) as system:
        process = system.find("a")
        with pytest.raises(ProcessDown):
            system.call("a", ("run", lambda actor: actor.system.terminate_child("root", "a")))
        assert process.actor_stopped.wait(10)
        assert system.which_children("root") == [("a", None, "worker")]


def test_call_to_supervisor_from_init_fails_instead_of_deadlocking():
    class CallsSupervisorInInit(Counter):
        def init(self, args):
            self.system.which_children("root")
            return super().init(args)

    with running_system(Child("a", Counter)) as system, pytest.raises(Refused, match="from init"):
        system.start_child("root", Child("b", CallsSupervisorInInit))


def test_an_actor_may_stop_the_system():
    with running_system(Child("a", Counter)) as system:
        root = system.find("root")
        system.cast("a", ("run", lambda actor: actor.system.stop()))
        assert root.actor_stopped.wait(10) and root.reason == "shutdown"


def pool_spec(**options):
    """Return the child specification of a simple_one_for_one supervisor named `pool`."""
    template = Child("member", COUNTER, **options)
    return Child("pool", Supervisor(SIMPLE_ONE_FOR_ONE, children=(template,)))


def test_simple_one_for_one_children_may_have_names():
    with running_system(pool_spec()) as system:
        pid = system.start_child("pool", {}, name="m1")
        assert system.whereis("m1") is pid
        recorder = record_events(system)
        system.kill("m1")
        recorder.wait_for(match_event("restarted", "m1"))
        assert system.call("m1", 1) == 1


def test_a_thousand_temporary_children_start_and_stop():
    with running_system(pool_spec(restart=TEMPORARY)) as system:
        pids = [system.start_child("pool", {}) for _ in range(1000)]
        assert system.count_children("pool")["active"] == 1000
        assert sum(system.call(pid, 1) for pid in pids) == 1000
        recorder = record_events(system)
        for pid in pids[:500]:
            system.call(pid, "stop")
        recorder.wait_for(lambda event: event.kind == "exited", times=500)
        assert system.count_children("pool")["active"] == 500
        pool_process = system.find("pool")
    assert pool_process.reason == "shutdown"
    assert system.processes() == []


@thorough_only
def test_all_calls_complete_despite_kills_and_crashes():
    """With eight callers and 100 process deaths, no call hangs or receives another call's reply."""
    with running_system(Child("a", Counter), intensity=1000) as system:
        done, counts, wrong = threading.Event(), [[0, 0] for _ in range(8)], []

        def call_repeatedly(number):
            while not done.is_set():
                try:
                    reply = system.call("a", (number, counts[number][0]), timeout_s=10)
                    if reply != (number, counts[number][0]):
                        wrong.append(reply)
                    counts[number][0] += 1
                except ProcessDown:
                    counts[number][1] += 1

        callers = [threading.Thread(target=call_repeatedly, args=(number,)) for number in range(8)]
        for caller in callers:
            caller.start()
        recorder = record_events(system)
        for times in range(1, 101):
            if times % 2:
                system.kill("a")
            else:
                system.crash("a")
            recorder.wait_for(match_event("restarted", "a"), times)
        done.set()
        for caller in callers:
            caller.join(20)
        assert not any(caller.is_alive() for caller in callers)
        assert wrong == []
        assert all(answered for answered, _failed in counts)


def are_all_running(system, names):
    """Return whether all named processes are running under live supervisors."""
    processes = [system.find(name) for name in names]
    return all(process and process.status == "running" and not process.parent.exited for process in processes)


@pytest.mark.parametrize("inject_fault", [System.kill, System.crash])
def test_tree_recovers_when_each_process_is_killed_under_load(inject_fault):
    inner = Supervisor(REST_FOR_ONE, intensity=100, children=(Child("p", Counter), Child("q", Counter)))
    outer = Supervisor(ONE_FOR_ALL, intensity=100, children=(Child("x", Counter), Child("below", inner)))
    with running_system(Child("a", Counter), Child("above", outer), intensity=100) as system:
        names, done, answered = ["a", "above", "x", "below", "p", "q"], threading.Event(), []

        def call_repeatedly():
            while not done.is_set():
                for name in "axpq":
                    try:
                        answered.append(system.call(name, name, timeout_s=10) == name)
                    except ProcessDown:
                        pass

        caller = threading.Thread(target=call_repeatedly)
        caller.start()
        for _round in range(5):
            for name in names:
                old = system.whereis(name)
                inject_fault(system, name)
                wait_until(
                    lambda name=name, old=old: (
                        system.whereis(name) not in (None, old) and are_all_running(system, names)
                    )
                )
        done.set()
        caller.join(20)
        assert not caller.is_alive() and answered and all(answered)
        assert {process.name for process in system.processes()} == {"root", *names}
        assert [system.call(name, 1) for name in "axpq"] == [1, 1, 1, 1]
        assert [node["restarts"] for node in system.tree()[0]["children"]] == [5, 5]


def test_call_racing_with_kill_never_hangs():
    system = System()
    for _ in range(100):
        pid = system.spawn(Counter)
        outcomes: list[str] = []

        def call(pid=pid, outcomes=outcomes):
            try:
                outcomes.append(system.call(pid, "never", timeout_s=20))
            except CallError as error:
                outcomes.append(type(error).__name__)

        caller = threading.Thread(target=call)
        caller.start()
        system.kill(pid)
        caller.join(10)
        assert outcomes and outcomes[0] in ("ProcessDown", "NoProcess")
    system.stop()


def test_supervisor_restart_precedes_start_child_by_caller_that_saw_crash(monkeypatch):
    with running_system(
        Child("pool", Supervisor(SIMPLE_ONE_FOR_ONE, children=(Child("member", COUNTER),), intensity=1000))
    ) as system:
        supervisor = system.whereis("pool")
        leave_all = system.leave_all
        monkeypatch.setattr(system, "leave_all", lambda process: (time.sleep(0.002), leave_all(process)))
        system.start_child("pool", {}, "member")
        for _ in range(20):
            with pytest.raises(ProcessDown):
                system.call("member", "boom")
            with pytest.raises(OtpError):
                system.start_child("pool", {}, "member")
        assert system.whereis("pool") == supervisor


@pytest.mark.parametrize("slow_method", ["unregister_process", "leave_all"])
def test_supervisor_restart_precedes_start_child_under_freed_name(slow_method, monkeypatch):
    with running_system(Child("pool", Supervisor(SIMPLE_ONE_FOR_ONE, children=(Child("member", COUNTER),)))) as system:
        system.start_child("pool", {}, "member")
        original, is_free = getattr(system, slow_method), threading.Event()
        monkeypatch.setattr(system, slow_method, lambda process: (original(process), is_free.set(), time.sleep(0.05)))
        killer = threading.Thread(target=system.kill, args=("member",))
        killer.start()
        assert is_free.wait(5)
        with pytest.raises(OtpError):
            system.start_child("pool", {}, "member")
        killer.join()
        assert system.count_children("pool")["active"] == 1


def test_tree_reports_status_of_each_child():
    with running_system(Child("a", Counter), Child("sub", SPEC), pool_spec()) as system:
        system.start_child("pool", {})
        system.terminate_child("root", "a")
        [root] = system.tree()
        assert (root["id"], root["kind"], root["strategy"], root["status"]) == (
            "root",
            "supervisor",
            "one_for_one",
            "running",
        )
        a, sub, members = root["children"]
        assert (a["status"], a["pid"]) == ("stopped", None)
        assert [child["name"] for child in sub["children"]] == ["x", "y"]
        assert [child["name"] for child in members["children"]] == [None]
        assert sub["children"][0]["uptime_s"] > 0


def test_systems_are_isolated():
    with running_system(Child("a", Counter)) as first, running_system(Child("a", Counter)) as second:
        first.cast("a", 1)
        assert second.call("a", "seen") == []
        first.stop()
        assert second.call("a", 1) == 1


def test_raising_observer_does_not_prevent_restart():
    with running_system(Child("a", Counter)) as system:

        def failing_observer(_event):
            raise ValueError("observer")

        system.observers.append(failing_observer)
        recorder = record_events(system)
        system.kill("a")
        recorder.wait_for(match_event("restarted", "a"))
