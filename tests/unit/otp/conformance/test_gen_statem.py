"""OTP's gen_statem_SUITE, with its case names. See README.md."""

from collections.abc import Callable
from typing import Any

import pytest

from flurm.otp import CallTimeout, Child, Crash, Ignore, NoProcess, ProcessDown, Response, StartError, StopInit, debug
from flurm.otp.gen_statem import (
    HANDLE_EVENT,
    STATE_FUNCTIONS,
    STATE_TIMEOUT,
    Begin,
    Call,
    Cast,
    Enter,
    GenStatem,
    Halt,
    Info,
    Internal,
    KeepState,
    NextEvent,
    NextState,
    Postpone,
    RepeatState,
    ReplyTo,
    TimedOut,
    Timer,
    Update,
    event_timeout,
    state_timeout,
)


class Phone(GenStatem):
    """A state machine with one method per state: `idle` until dialled, then `open` until hung up."""

    callback_mode = STATE_FUNCTIONS

    def init(self, args: dict[str, Any]) -> Any:
        match args.get("init"):
            case "ignore":
                return Ignore()
            case "stop":
                return StopInit("stopped")
            case "error":
                return StopInit("foobar", silent=True)
            case "bad":
                return "badreturn"
            case "bad action":
                return Begin("idle", 0, actions=(Postpone(),))
            case "sleep":
                self.call("sleeper", "never", timeout_s=1e6)
        return Begin("idle", 0)

    def idle(self, event: Any, data: int) -> Any:
        match event:
            case Call("dial", sender):
                return NextState("open", data + 1, ReplyTo(sender, "ringing"))
            case Call("hang up"):
                return KeepState(actions=Postpone())
        return self.handle_common(event, data)

    def open(self, event: Any, data: int) -> Any:
        match event:
            case Call("hang up", sender):
                return NextState("idle", actions=ReplyTo(sender, "silent"))
        return self.handle_common(event, data)

    def handle_common(self, event: Any, data: int) -> Any:
        """Handle the events that have the same effect in every state."""
        match event:
            case Call("never"):
                return KeepState()
            case Call("badreturn"):
                return "badreturn"
            case Call(("stop", reason), sender):
                return Halt(reason, replies=(ReplyTo(sender, "stopped"),))
            case Call(("later", after_s), sender):
                return KeepState(actions=Timer("answer", after_s, sender))
            case TimedOut("answer", sender):
                return KeepState(actions=ReplyTo(sender, "delayed"))
            case Call(request, sender):
                return KeepState(actions=ReplyTo(sender, request))
            case Info("crash"):
                raise ValueError("crashed")
        return KeepState()

    def terminate(self, reason: Any, state: Any, data: Any) -> None:
        self.system.env.setdefault("terminated", []).append((reason, state, data))

    def format_status(self, state: Any, data: Any) -> Any:
        return ("formatted", state)


class HandleEventPhone(Phone):
    """A `Phone` that uses one `handle_event` callback for all states."""

    callback_mode = HANDLE_EVENT

    def handle_event(self, event: Any, state: Any, data: Any) -> Any:
        return getattr(self, state)(event, data)


@pytest.fixture(params=[Phone, HandleEventPhone])
def start(harness, request):
    """Return a function that spawns a phone state machine, in each callback mode."""
    return lambda args=None, name=None, timeout_s=60.0: harness.system.spawn(
        request.param, args or {}, name, timeout_s=timeout_s
    )


class ScriptedMachine(GenStatem):
    """A state machine that records each event and passes it to the test's handler for the state."""

    def init(self, args: dict[str, Any]) -> Any:
        self.script: dict[str, Callable[[Any, list[Any]], Any]] = args["script"]
        return Begin(args.get("state", "start"), [], args.get("actions", ()))

    def handle_event(self, event: Any, state: Any, data: Any) -> Any:
        data.append((state, event))
        return self.script[state](event, data)


class StateEnterMachine(ScriptedMachine):
    state_enter = True


def spawn_scripted(harness, cls=ScriptedMachine, state="start", actions=(), **script):
    """Spawn a scripted machine, and return its pid and its live list of (state, event) pairs."""
    pid = harness.system.spawn(cls, {"script": script, "state": state, "actions": actions})
    return pid, debug.get_state(harness.system, pid)[1]


def keep_state(*actions):
    """Return a handler that keeps the current state and performs `actions`."""
    return lambda event, data: KeepState(actions=actions)


def exercise_phone(harness, target):
    """Dial, echo and hang up, and return whether the phone ends in the expected state."""
    call = harness.system.call
    assert call(target, "dial") == "ringing"
    assert call(target, "echo") == "echo"
    assert call(target, "hang up") == "silent"
    return debug.get_state(harness.system, target) == ("idle", 1)


def test_start1(harness, start):
    pid = start()
    assert exercise_phone(harness, pid)
    harness.system.stop_process(pid)


def test_start2(harness, start):
    pid = start()
    assert harness.system.call(pid, ("stop", "shutdown")) == "stopped"
    assert harness.exit_reason(pid) == "shutdown"
    assert harness.reports("crash") == []


def test_start3(harness, start):
    assert exercise_phone(harness, start(timeout_s=5))
    start(name="sleeper")
    with pytest.raises(StartError, match="timeout"):
        start({"init": "sleep"}, timeout_s=0.02)


def test_start4(harness, start):
    assert start({"init": "ignore"}) is None


def test_start5a(harness, start):
    with pytest.raises(StartError) as error:
        start({"init": "stop"})
    assert error.value.reason == "stopped"


def test_start5b(harness, start):
    """A silent `StopInit` fails the start without a crash report."""
    with pytest.raises(StartError) as error:
        start({"init": "error"})
    assert error.value.reason == "foobar"
    assert harness.reports("crash") == []


def test_loop_start_fail(harness, start):
    """A parent that traps exits gets an exception for a failed start, but no `Exit` message."""
    parent = harness.probe()

    def start_failing_children(probe):
        for init in ("stop", "error", "bad"):
            with pytest.raises(StartError):
                probe.start_link(Phone, {"init": init})

    parent.run(start_failing_children)
    assert parent.run(lambda probe: "still there") == "still there" and parent.seen == []


def test_start6(harness, start):
    """`start_link` links the machine to its parent."""
    parent = harness.probe()
    pid = parent.run(lambda probe: probe.start_link(Phone))
    harness.system.kill(parent.pid)
    assert harness.exit_reason(pid) == "killed"


def test_start8(harness, start):
    pid = start(name="my_stm")
    with pytest.raises(StartError) as error:
        start(name="my_stm")
    assert error.value.reason == ("already_started", pid)
    assert exercise_phone(harness, "my_stm")


def test_start11(harness, start):
    for _ in range(3):
        start(name="my_stm")
        harness.system.stop_process("my_stm")


def test_next_events(harness):
    """Inserted events are handled in the given order, before queued events."""

    def start(event, data):
        match event:
            case Cast("go"):
                return KeepState(actions=[NextEvent(Internal(1)), NextEvent(Cast(2)), NextEvent(Info(3))])
            case Internal(1):
                return KeepState(actions=NextEvent(Internal(1.5)))
        return KeepState()

    pid, seen = spawn_scripted(harness, start=start)
    debug.suspend(harness.system, pid)
    harness.system.cast(pid, "go")
    harness.system.cast(pid, "waits")
    debug.resume(harness.system, pid)
    harness.until(lambda: len(seen) == 6)
    assert [event for _, event in seen] == [
        Cast("go"),
        Internal(1),
        Internal(1.5),
        Cast(2),
        Info(3),
        Cast("waits"),
    ]


def test_stop1(harness, start):
    pid = start()
    harness.system.stop_process(pid)
    assert harness.system.env["terminated"] == [("normal", "idle", 0)]
    with pytest.raises(NoProcess):
        harness.system.stop_process(pid)


def test_stop2(harness, start):
    pid = start()
    harness.system.stop_process(pid, "other_reason")
    assert harness.exit_reason(pid) == "other_reason"


def test_stop3(harness, start):
    pid = start()
    with pytest.raises(ValueError, match="expected seconds"):
        harness.system.stop_process(pid, "other_reason", -1)
    assert harness.system.is_alive(pid)


def test_stop4(harness, start):
    start(name="to_stop")
    harness.system.stop_process("to_stop")
    with pytest.raises(NoProcess):
        harness.system.stop_process("to_stop")


def test_abnormal1(harness, start):
    start(name="abnormal1")
    assert harness.system.call("abnormal1", ("later", 0.001), 5.0) == "delayed"
    with pytest.raises(CallTimeout):
        harness.system.call("abnormal1", ("later", 10.0), 0.01)
    harness.system.stop_process("abnormal1")


def test_abnormal1clean(harness, start):
    """A reply that arrives after the call has timed out is dropped."""
    client, pid = harness.probe(), start()

    def call_and_time_out(probe):
        with pytest.raises(CallTimeout):
            probe.call(pid, ("later", 0.03), 0.01)
        probe.send_after(0.05, "later still")

    client.run(call_and_time_out)
    harness.until(lambda: client.seen)
    assert client.seen == ["later still"]


def test_abnormal2(harness, start):
    pid = start()
    with pytest.raises(ProcessDown, match="bad return value 'badreturn'"):
        harness.system.call(pid, "badreturn")
    assert isinstance(harness.exit_reason(pid), Crash)


def test_abnormal3(harness, start):
    """An invalid action from `init` stops the machine right after it starts."""
    pid = start({"init": "bad action"})
    assert "Postpone" in str(harness.exit_reason(pid))


def test_abnormal4(harness, start):
    with pytest.raises(StartError, match="init returned 'badreturn'"):
        start({"init": "bad"})


def test_shutdown(harness, start):
    pid = start()
    assert harness.system.call(pid, ("stop", ("shutdown", "reason"))) == "stopped"
    assert harness.exit_reason(pid) == ("shutdown", "reason")
    assert harness.reports("crash") == []
    with pytest.raises(NoProcess):
        harness.system.call(pid, "hello")


def test_stop_and_reply(harness):
    """The replies of a `Halt` are sent in order, before the exit notification."""
    client, other = harness.probe(), harness.probe()

    def start(event, data):
        if isinstance(event, Call):
            return KeepState()
        senders = [earlier.sender for _, earlier in data if isinstance(earlier, Call)]
        return Halt("reason", replies=[ReplyTo(sender, number) for number, sender in enumerate(senders)])

    pid, seen = spawn_scripted(harness, start=start)
    for probe in (client, other):
        probe.run(lambda process: process.send_request(pid, "ask", "tag"))
        harness.until(lambda probe=probe: len(seen) == (1 if probe is client else 2))
    harness.system.cast(pid, "end")
    assert harness.exit_reason(pid) == "reason"
    assert harness.until(lambda: client.first_message(Response)) == Response("tag", 0)
    assert harness.until(lambda: other.first_message(Response)) == Response("tag", 1)


def test_state_enter(harness):
    """`Enter` comes before any other event at the start and on every state change or repeat."""

    def start(event, data):
        match event:
            case Enter():
                return KeepState(actions=state_timeout(0, "entered"))
            case Cast("go"):
                return NextState("end", actions=NextEvent(Internal("first")))
            case Cast("again"):
                return RepeatState()
            case Cast("stay"):
                return NextState("start")
        return KeepState()

    pid, seen = spawn_scripted(harness, StateEnterMachine, start=start, end=keep_state())
    for message in ("stay", "again", "go"):
        harness.system.cast(pid, message)
    harness.until(lambda: ("end", Internal("first")) in seen)
    assert seen[0] == ("start", Enter("start")) and seen[1] == ("start", TimedOut(STATE_TIMEOUT, "entered"))
    assert [event for _, event in seen if isinstance(event, Enter)] == [Enter("start"), Enter("start"), Enter("start")]
    assert seen[-2:] == [("end", Enter("start")), ("end", Internal("first"))]


def test_state_enter_may_neither_postpone_nor_insert_nor_leave(harness):
    for forbidden in (KeepState(actions=Postpone()), KeepState(actions=NextEvent(Internal(1))), NextState("other")):
        script = {"start": lambda event, data, forbidden=forbidden: forbidden}
        pid = harness.system.spawn(StateEnterMachine, {"script": script})
        assert "BadAction" in str(harness.exit_reason(pid))


def test_event_order(harness):
    """Inserted events come first, then postponed ones (oldest first), then zero timeouts.

    Any other event cancels a zero event timeout.
    """

    def start(event, data):
        match event:
            case Cast("go"):
                inserted = [NextEvent(Internal(1)), NextEvent(Internal(2))]
                return NextState("buffer", actions=[*inserted, event_timeout(0, "never"), state_timeout(0, "last")])
        return KeepState(actions=Postpone())

    pid, seen = spawn_scripted(harness, start=start, buffer=keep_state())
    debug.suspend(harness.system, pid)
    for message in ("early1", "early2", "go", "late"):
        harness.system.cast(pid, message)
    debug.resume(harness.system, pid)
    harness.until(lambda: len(seen) == 9)
    assert [event for state, event in seen if state == "buffer"] == [
        Internal(1),
        Internal(2),
        Cast("early1"),
        Cast("early2"),
        TimedOut(STATE_TIMEOUT, "last"),
        Cast("late"),
    ]


def test_postponed_events_wait_for_a_change_of_state(harness):
    def start(event, data):
        match event:
            case Cast("go"):
                return NextState("ready")
            case Cast("same"):
                return NextState("start")
        return KeepState(actions=Postpone())

    pid, seen = spawn_scripted(harness, start=start, ready=keep_state())
    for message in ("x", "same", "go"):
        harness.system.cast(pid, message)
    harness.until(lambda: ("ready", Cast("x")) in seen)
    assert [event for state, event in seen if state == "start"] == [Cast("x"), Cast("same"), Cast("go")]


def test_state_timeout(harness):
    """A state timeout survives events, is replaced by a new one and is cancelled by a state change."""

    def start(event, data):
        match event:
            case Cast("arm"):
                return KeepState(actions=state_timeout(0.02, "first"))
            case Cast("again"):
                return KeepState(actions=state_timeout(0.03, "second"))
            case TimedOut(_, "second"):
                return NextState("next", actions=Timer(STATE_TIMEOUT, 0.01, "third"))
        return KeepState()

    def after(event, data):
        match event:
            case TimedOut(_, "third"):
                return KeepState(actions=[state_timeout(0.02, "never"), NextEvent(Internal("leave"))])
            case Internal("leave"):
                return NextState("end", actions=Timer("done", 0.05))
        return KeepState()

    pid, seen = spawn_scripted(harness, start=start, next=after, end=keep_state())
    for message in ("arm", "again", "disturbs"):
        harness.system.cast(pid, message)
    harness.until(lambda: ("end", TimedOut("done", None)) in seen)
    assert [event.content for _, event in seen if isinstance(event, TimedOut)] == ["second", "third", None]


def test_timeout_cancel_and_update(harness):
    def start(event, data):
        match event:
            case Cast("cancel"):
                return KeepState(
                    actions=[Timer("t", 0.02, 1), Timer("t", None), Timer("u", 0.03, "old"), Update("u", "new")]
                )
            case Cast("update"):
                return KeepState(actions=Update("not armed", "at once"))
        return KeepState()

    pid, seen = spawn_scripted(harness, start=start)
    harness.system.cast(pid, "cancel")
    harness.until(lambda: len(seen) == 2)
    assert seen[1] == ("start", TimedOut("u", "new"))
    harness.system.cast(pid, "update")
    harness.until(lambda: len(seen) == 4)
    assert seen[3] == ("start", TimedOut("not armed", "at once"))


def test_event_timeout_is_cancelled_by_any_event(harness):
    def start(event, data):
        match event:
            case Cast("arm"):
                return KeepState(actions=[Timer("other", 0.01), event_timeout(0.02, "quiet")])
            case Cast("alone"):
                return KeepState(actions=event_timeout(0.01, "quiet"))
        return KeepState()

    pid, seen = spawn_scripted(harness, start=start)
    harness.system.cast(pid, "arm")
    harness.until(lambda: ("start", TimedOut("other", None)) in seen)
    harness.system.cast(pid, "alone")
    harness.until(lambda: ("start", TimedOut("timeout", "quiet")) in seen)
    assert len(seen) == 4


def test_event_types(harness):
    client = harness.probe()
    pid, seen = spawn_scripted(harness, actions=[NextEvent(Internal(0)), Timer("named", 0, 1)], start=keep_state())
    client.run(lambda probe: probe.send_request(pid, 2, "tag"))
    harness.until(lambda: len(seen) == 3)
    harness.system.cast(pid, 3)
    harness.system.info(pid, 4)
    harness.until(lambda: len(seen) == 5)
    assert [type(event) for _, event in seen] == [Internal, TimedOut, Call, Cast, Info]


def test_generic_timers(harness):
    """There is one generic timer per name, and it survives state changes."""

    def start(event, data):
        if event == Cast("go"):
            return NextState("end", actions=[Timer(name, name / 100, name) for name in (1, 2, 3)])
        return KeepState()

    pid, seen = spawn_scripted(
        harness, start=start, end=lambda event, data: NextState("start" if event.name == 1 else "end")
    )
    harness.system.cast(pid, "go")
    harness.until(lambda: len(seen) == 4)
    assert [event.name for _, event in seen[1:]] == [1, 2, 3]
    assert [state for state, _ in seen[1:]] == ["end", "start", "start"]


class Newer(Phone):
    def code_change(self, old_vsn: Any, state: Any, data: Any, extra: Any) -> Any:
        return state, (old_vsn, data, extra)

    def handle_common(self, event: Any, data: Any) -> Any:
        return KeepState(actions=ReplyTo(event.sender, "newer"))


def test_code_change(harness, start):
    pid = start()
    debug.suspend(harness.system, pid)
    debug.change_code(harness.system, pid, f"{__name__}:Newer", 1, "extra")
    debug.resume(harness.system, pid)
    assert debug.get_state(harness.system, pid) == ("idle", (1, 0, "extra"))
    assert harness.system.call(pid, "x") == "newer"


def test_sys1(harness, start):
    pid = start()
    assert debug.get_status(harness.system, pid).status == "running"
    debug.suspend(harness.system, pid)
    with pytest.raises(CallTimeout):
        harness.system.call(pid, "x", 0.01)
    debug.resume(harness.system, pid)
    assert harness.system.call(pid, "y") == "y"


def test_call_format_status(harness, start):
    assert debug.get_status(harness.system, start()).state == ("formatted", "idle")


def test_error_format_status(harness, start):
    pid = start()
    harness.system.info(pid, "crash")
    assert str(harness.exit_reason(pid)) == "ValueError: crashed"
    assert harness.reports("terminate")[0]["state"] == "('formatted', 'idle')"
    assert harness.system.env["terminated"][0][1:] == ("idle", 0)


def test_get_state(harness, start):
    assert debug.get_state(harness.system, start()) == ("idle", 0)


def test_replace_state(harness, start):
    pid = start()
    assert debug.replace_state(harness.system, pid, lambda pair: ("open", pair[1] + 5)) == ("open", 5)
    assert harness.system.call(pid, "hang up") == "silent"
    with pytest.raises(debug.CallbackFailed):
        debug.replace_state(harness.system, pid, lambda pair: 1 / 0)
    assert debug.get_state(harness.system, pid) == ("idle", 5)


class MinimalMachine(GenStatem):
    """A state machine without optional callbacks, whose event handler raises NameError."""

    def init(self, args: dict[str, Any]) -> Any:
        return Begin("start", "data")

    def handle_event(self, event: Any, state: Any, data: Any) -> Any:
        return undefined_name  # noqa: F821


def test_undef_code_change(harness):
    pid = harness.system.spawn(MinimalMachine)
    debug.suspend(harness.system, pid)
    debug.change_code(harness.system, pid)
    assert debug.get_state(harness.system, pid) == ("start", "data")


def test_undef_terminate1(harness):
    pid = harness.system.spawn(MinimalMachine)
    harness.system.stop_process(pid)
    assert harness.exit_reason(pid) == "normal"


def test_undef_terminate2(harness):
    pid = harness.system.spawn(MinimalMachine)
    harness.system.stop_process(pid, ("other", "reason"))
    assert harness.exit_reason(pid) == ("other", "reason")


def test_terminate_crash_format(harness):
    class BrokenTerminate(Phone):
        def terminate(self, reason: Any, state: Any, data: Any) -> None:
            raise OSError("in terminate")

    pid = harness.system.spawn(BrokenTerminate)
    harness.system.cast(pid, "x")
    debug.terminate(harness.system, pid, "normal")
    assert str(harness.exit_reason(pid)) == "OSError: in terminate"
    assert harness.reports("terminate")[0]["state"] == "('formatted', 'idle')"


def test_undef_in_terminate(harness):
    class BrokenTerminate(MinimalMachine):
        def terminate(self, reason: Any, state: Any, data: Any) -> None:
            return undefined_name  # noqa: F821

    pid = harness.system.spawn(BrokenTerminate)
    with pytest.raises(ProcessDown, match="undefined_name"):
        harness.system.stop_process(pid)


def test_an_undefined_name_in_a_handler_ends_the_machine(harness):
    pid = harness.system.spawn(MinimalMachine)
    harness.system.cast(pid, "x")
    assert "undefined_name" in str(harness.exit_reason(pid))


def test_a_machine_is_supervised_like_any_process(harness):
    harness.start_supervisor(Child("phone", Phone))
    assert exercise_phone(harness, "phone")
    harness.system.kill("phone")
    harness.children()
    assert debug.get_state(harness.system, "phone") == ("idle", 0)
