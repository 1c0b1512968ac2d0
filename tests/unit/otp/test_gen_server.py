"""GenServer on threads: calls, casts, timers and exits.

Test names follow OTP's gen_server_SUITE where they apply.
"""

import threading

import pytest

from flurm.otp import (
    CallTimeout,
    Child,
    Crash,
    Down,
    Exit,
    GenServer,
    NoProcess,
    NoReply,
    Ok,
    ProcessDown,
    Reply,
    Response,
    ResponseDown,
    StartError,
    Stop,
    System,
    Timeout,
    debug,
)
from tests.support.otp.actors import Counter, Recorder, running_system
from tests.support.waiting import wait_until


@pytest.fixture
def system():
    system = System()
    yield system
    system.stop(timeout_s=10)


def run_in_process(system, name, function):
    """Run `function(actor)` inside the named process and return its result."""
    return system.call(name, ("run", function))


def test_start_waits_for_init_and_reports_its_reason(system):
    with pytest.raises(StartError) as error:
        system.spawn(Counter, {"init": "stop"}, "a")
    assert error.value.reason == "not today"
    with pytest.raises(StartError) as error:
        system.spawn(Counter, {"init": "raise"}, "a")
    assert isinstance(error.value.reason, Crash) and str(error.value.reason) == "ValueError: bad init"
    with pytest.raises(StartError, match="TypeError"):
        system.spawn(Counter, {"init": "nonsense"}, "a")
    assert system.whereis("a") is None


def test_start_ignore_gives_no_pid(system):
    assert system.spawn(Counter, {"init": "ignore"}, "a") is None
    assert system.whereis("a") is None


def test_start_refuses_a_name_that_is_taken(system):
    pid = system.spawn(Counter, name="a")
    with pytest.raises(StartError) as error:
        system.spawn(Counter, name="a")
    assert error.value.reason == ("already_started", pid)


def test_call_by_name_and_by_pid(system):
    pid = system.spawn(Counter, name="a")
    assert system.call("a", 1) == system.call(pid, 1) == 1
    assert str(pid).startswith("<0.")


def test_cast_and_info_arrive_in_order(system):
    system.spawn(Counter, name="a")
    for number in range(100):
        (system.cast if number % 2 else system.info)("a", number)
    assert system.call("a", "seen") == list(range(100))


def test_cast_to_unknown_name_is_dropped(system):
    system.cast("nobody", 1)
    system.info("nobody", 1)


def test_call_to_unknown_name_fails_immediately(system):
    with pytest.raises(NoProcess):
        system.call("nobody", 1)


def test_call_timeout(system):
    system.spawn(Counter, name="a")
    with pytest.raises(CallTimeout):
        system.call("a", "never", timeout_s=0.01)
    assert system.call("a", 1) == 1
    assert not system.find("a").pending


@pytest.mark.parametrize(("request_", "reason"), [("boom", "ValueError: boom"), ("exit", "SystemExit: 3")])
def test_crash_in_call_kills_process_and_reports_reason_to_caller(system, request_, reason):
    system.spawn(Counter, name="a")
    with pytest.raises(ProcessDown) as error:
        system.call("a", request_)
    assert str(error.value.reason) == reason
    system.wait("a")
    assert system.whereis("a") is None


def test_bad_return_value_kills_the_process(system):
    system.spawn(Counter, name="a")
    with pytest.raises(ProcessDown, match="bad return value 42"):
        system.call("a", "nonsense")


def test_crash_does_not_affect_other_processes(system):
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    with pytest.raises(ProcessDown):
        system.call("a", "exit")
    assert system.call("b", 1) == 1


def test_stop_replies_after_terminate(system):
    ended = Recorder()
    system.env["terminated"] = ended
    pid = system.spawn(Counter, name="a")
    assert system.call("a", "stop") == "bye"
    assert ended.seen == [("a", "normal")]
    assert system.wait(pid) == "noproc"


def test_stop_reply_arrives_before_exit_notification(system):
    for _ in range(300):
        assert system.call(system.spawn(Counter), "stop") == "bye"


def test_reply_from_another_thread(system):
    system.spawn(Counter, name="a")

    def send_reply():
        system.reply(wait_until(lambda: debug.get_state(system, "a"))[0], "late")

    helper = threading.Thread(target=send_reply)
    helper.start()
    assert system.call("a", "later") == "late"
    helper.join()


def test_reply_after_timeout_is_dropped(system):
    system.spawn(Counter, name="a")
    with pytest.raises(CallTimeout):
        system.call("a", "later", timeout_s=0.01)
    sender = debug.get_state(system, "a")[0]
    system.reply(sender, "too late")
    assert system.call("a", 1) == 1


def test_pending_callers_receive_exit_reason(system):
    system.spawn(Counter, name="a")
    entered, gate, reasons = threading.Event(), threading.Event(), []

    def call():
        try:
            system.call("a", "never", timeout_s=10)
        except ProcessDown as down:
            reasons.append(str(down.reason))

    callers = [threading.Thread(target=call) for _ in range(5)]
    for caller in callers:
        caller.start()
    blocker = threading.Thread(target=lambda: system.call("a", ("block", entered, gate)))
    blocker.start()
    assert entered.wait(10)
    system.crash("a", "told to")
    gate.set()
    for thread in [*callers, blocker]:
        thread.join(10)
    assert reasons == ["CrashRequested: told to"] * 5


def test_call_to_self_is_rejected(system):
    system.spawn(Counter, name="a")
    with pytest.raises(ProcessDown, match="calls itself"):
        run_in_process(system, "a", lambda actor: actor.call("a", 1))


def test_send_request_delivers_response_as_message(system):
    recorder = system.env["info"] = Recorder()
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    run_in_process(system, "a", lambda actor: actor.send_request("b", "hello", tag=7))
    assert recorder.wait_for(lambda m: isinstance(m, Response)) == Response(7, "hello")
    run_in_process(system, "a", lambda actor: actor.send_request("b", "stop", tag=8))
    assert recorder.wait_for(lambda m: m == Response(8, "bye"))
    run_in_process(system, "a", lambda actor: actor.send_request("nobody", "hello", tag=9))
    assert recorder.wait_for(lambda m: isinstance(m, ResponseDown)) == ResponseDown(9, "noproc")


def test_send_request_to_a_process_that_is_killed(system):
    recorder = system.env["info"] = Recorder()
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    run_in_process(system, "a", lambda actor: actor.send_request("b", "never", tag=1))
    system.kill("b")
    assert recorder.wait_for(lambda m: isinstance(m, ResponseDown)) == ResponseDown(1, "killed")


def test_timers_fire_in_order_of_time(system):
    recorder = system.env["info"] = Recorder()
    system.spawn(Counter, name="a")
    run_in_process(system, "a", lambda actor: [actor.send_after(s, s) for s in (0.3, 0.1, 0.2)])
    recorder.wait_for(lambda m: m == 0.3)
    assert recorder.seen == [0.1, 0.2, 0.3]


def test_a_cancelled_timer_does_not_fire(system):
    recorder = system.env["info"] = Recorder()
    system.spawn(Counter, name="a")
    refs, remaining_times = [], []
    for number in range(1000):  # Each is cancelled at once, so a pause of this thread lets only one fire.
        refs.append(system.send_after(0.05, number, "a"))
        remaining_times.append(system.cancel_timer(refs[-1]))
    already_fired = [number for number, remaining_s in enumerate(remaining_times) if remaining_s is None]
    assert len(already_fired) < 1000 and all(
        0 <= remaining_s <= 0.05 for remaining_s in remaining_times if remaining_s is not None
    )
    assert system.cancel_timer(refs[-1]) is None
    system.send_after(0.06, "yes", "a")
    recorder.wait_for(lambda m: m == "yes")
    assert recorder.seen == [*already_fired, "yes"]


class IdleTimeoutServer(GenServer):
    """A server that reports its state and stops after 10 ms without a message."""

    def init(self, args):
        return Ok([], timeout_s=0.01, continue_=args.get("continue_"))

    def handle_continue(self, what, state):
        return NoReply([what], timeout_s=0.01)

    def handle_info(self, message, state):
        assert isinstance(message, Timeout)
        self.system.env["idle"]((*state, "timeout"))
        return Stop("normal", state)


def test_init_timeout_and_continue(system):
    recorder = system.env["idle"] = Recorder()
    system.spawn(IdleTimeoutServer)
    system.spawn(IdleTimeoutServer, {"continue_": "first"})
    recorder.wait_for(lambda m: True, times=2)
    assert sorted(recorder.seen) == [("first", "timeout"), ("timeout",)]


def test_continue_runs_before_the_first_message(system):
    class ContinuingServer(GenServer):
        def init(self, args):
            return Ok([], continue_="first")

        def handle_continue(self, what, state):
            return NoReply([what])

        def handle_call(self, request, sender, state):
            return Reply(state, state)

    pid = system.spawn(ContinuingServer)
    assert system.call(pid, "state") == ["first"]


def test_monitor_sends_one_down_last(system):
    recorder = system.env["info"] = Recorder()
    system.spawn(Counter, name="a")
    pid = system.spawn(Counter, name="b")
    ref = run_in_process(system, "a", lambda actor: actor.monitor("b"))
    with pytest.raises(ProcessDown):
        system.call("b", "boom")
    down = recorder.wait_for(lambda m: isinstance(m, Down))
    assert (down.ref, down.target, down.pid, str(down.reason)) == (ref, "b", pid, "ValueError: boom")
    assert system.whereis("b") is None
    run_in_process(system, "a", lambda actor: actor.monitor("b"))
    assert recorder.wait_for(lambda m: isinstance(m, Down), times=2).reason == "noproc"


def test_demonitor_and_watcher_exit_remove_monitors(system):
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    run_in_process(system, "a", lambda actor: actor.demonitor(actor.monitor("b")))
    run_in_process(system, "a", lambda actor: actor.monitor("b"))
    assert len(system.find("b").monitors) == 1
    system.kill("a")
    assert not system.find("b").monitors and not system.monitored


def test_a_link_kills_and_a_trapped_exit_is_a_message(system):
    recorder = system.env["info"] = Recorder()
    system.spawn(Counter, name="plain")
    system.spawn(Counter, {"trap": True}, "trapping")
    pid = system.spawn(Counter, name="c")
    run_in_process(system, "c", lambda actor: [actor.link("plain"), actor.link("trapping")])
    plain = system.find("plain")
    system.exit("c", "bad")
    assert recorder.wait_for(lambda m: isinstance(m, Exit)) == Exit(pid, "bad")
    assert plain.actor_stopped.wait(10) and plain.reason == "bad"


def test_normal_exit_does_not_kill_linked_process(system):
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    run_in_process(system, "a", lambda actor: actor.link("b"))
    system.call("a", "stop")
    assert system.call("b", 1) == 1


def test_exit_signal_is_handled_before_queued_messages(system):
    system.spawn(Counter, name="a")
    process, entered, gate = system.find("a"), threading.Event(), threading.Event()
    blocker = threading.Thread(target=lambda: system.call("a", ("block", entered, gate)))
    blocker.start()
    assert entered.wait(10)
    for _ in range(100):
        system.cast("a", 1)
    system.exit("a", "now")
    gate.set()
    assert process.actor_stopped.wait(10)
    blocker.join(10)
    assert (process.reason, process.handled) == ("now", 1)


def test_exit_signal_interrupts_pending_call(system):
    ended = system.env["terminated"] = Recorder()
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    process = system.find("a")
    system.cast("a", ("run", lambda actor: actor.call("b", "never", timeout_s=60)))
    wait_until(lambda: process.waiting)
    system.exit("a", "shutdown")
    assert process.actor_stopped.wait(10)
    assert ended.seen == [("a", "shutdown")]


def test_long_running_handler_can_poll_for_exit_request(system):
    system.spawn(Counter, name="a")
    process = system.find("a")
    system.cast("a", ("run", lambda actor: wait_until(actor.told_to_exit)))
    system.exit("a", "shutdown")
    assert process.actor_stopped.wait(10)


def test_kill_frees_the_name_at_once_and_fences_the_thread():
    with running_system(Child("a", Counter), Child("b", Counter)) as system:
        entered, gate, outcome = threading.Event(), threading.Event(), Recorder()

        def cast_after_kill(actor):
            entered.set()
            gate.wait(10)
            try:
                actor.cast("b", "from the grave")
            except BaseException as error:
                outcome(type(error).__name__)
                raise

        old = system.whereis("a")
        system.cast("a", ("run", cast_after_kill))
        assert entered.wait(10)
        system.kill("a")
        assert system.whereis("a") != old
        with pytest.raises(NoProcess):
            system.call(old, 1)
        gate.set()
        assert outcome.wait_for(lambda name: name == "ProcessExit")
        assert system.call("b", "seen") == []


def test_sys_suspend_holds_messages_and_resume_keeps_their_order(system):
    system.spawn(Counter, name="a")
    debug.suspend(system, "a")
    for number in range(10):
        system.cast("a", number)
    assert debug.get_state(system, "a") == []
    assert system.find("a").status == "suspended"
    debug.resume(system, "a")
    system.cast("a", 10)
    assert system.call("a", "seen") == list(range(11))


def test_sys_terminate_while_suspended(system):
    system.spawn(Counter, name="a")
    process = system.find("a")
    debug.suspend(system, "a")
    system.exit("a", "shutdown")
    assert process.actor_stopped.wait(10)


def test_sys_replace_state(system):
    system.spawn(Counter, name="a")
    assert debug.replace_state(system, "a", lambda state: [*state, 5]) == [5]
    assert system.call("a", "seen") == [5]


def test_tap_sees_every_message(system):
    seen = []
    system.tap = lambda *record: seen.append(record)
    system.spawn(Counter, name="a")
    system.spawn(Counter, name="b")
    run_in_process(system, "a", lambda actor: [actor.call("b", 1), actor.cast("b", "x"), actor.info("b", 1.0)])
    assert seen == [
        ("", "a", "call", tuple),
        ("a", "b", "call", int),
        ("a", "b", "cast", str),
        ("a", "b", "info", float),
    ]
