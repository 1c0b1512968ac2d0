"""OTP's gen_server_SUITE, with its case names. See README.md."""

import pytest

from flurm.otp import (
    CallTimeout,
    Crash,
    Down,
    Exit,
    GenServer,
    NoProcess,
    NoReply,
    Ok,
    Overloaded,
    ProcessDown,
    Reply,
    Response,
    ResponseDown,
    StartError,
    Stop,
    StopInit,
    Timeout,
    debug,
)


class Server(GenServer):
    """A server that runs functions that it receives as handlers, echoes other calls and records the rest."""

    def init(self, args):
        self.trap_exit(args.get("trap", False))
        match args.get("init"):
            case "stop":
                return StopInit("stopped")
            case "error":
                return StopInit("foobar", silent=True)
            case "sleep":
                self.call("sleeper", "never", timeout_s=1e6)
            case "raise":
                raise ValueError("no")
        return Ok(args.get("state", []), args.get("continue_"), args.get("timeout_s"))

    def handle_call(self, request, sender, state):
        match request:
            case ("run", function):
                return function(self, sender, state)
            case "never":
                return NoReply(state)
        return Reply(request, state)

    def handle_cast(self, message, state):
        return message(self, None, state) if callable(message) else NoReply([*state, message])

    def handle_info(self, message, state):
        return message(self, None, state) if callable(message) else NoReply([*state, message])

    def handle_continue(self, what, state):
        return what(self, None, state) if callable(what) else NoReply([*state, what])

    def terminate(self, reason, state):
        self.system.env.setdefault("terminated", []).append(reason)
        if callable(state):
            state()

    def format_status(self, state):
        return ("formatted", state)


class Bare(GenServer):
    """A server that implements no callbacks."""


@pytest.fixture
def start(harness):
    """Return a function that spawns a `Server`."""
    return lambda args=None, name=None: harness.system.spawn(Server, args or {}, name)


def call_handler(harness, target, function, timeout_s=5.0):
    """Make `target` handle a call with `function(server, sender, state)`, and return the reply."""
    return harness.system.call(target, ("run", function), timeout_s)


def stop_handler(reason, *reply):
    """Return a handler that stops the server with `reason` and an optional reply."""
    return lambda server, sender, state: Stop(reason, state, *reply)


def raising_handler(error):
    """Return a handler that raises `error`."""

    def handler(server, sender, state):
        raise error

    return handler


def start_failure_reason(harness, **args):
    """Spawn a server whose start must fail, and return the reason."""
    with pytest.raises(StartError) as error:
        harness.system.spawn(Server, args, "my_test_name", timeout_s=0.05)
    assert harness.system.whereis("my_test_name") is None
    return error.value.reason


def test_start(harness, start):
    system = harness.system
    assert system.call(start(), "started_p") == "started_p"
    assert start_failure_reason(harness, init="stop") == "stopped"
    assert start_failure_reason(harness, init="error") == "foobar"
    system.spawn(Server, {}, "sleeper")
    assert start_failure_reason(harness, init="sleep") == "timeout"
    pid = start(name="my_test_name")
    with pytest.raises(StartError) as error:
        start(name="my_test_name")
    assert error.value.reason == ("already_started", pid)
    system.stop_process(pid)
    with pytest.raises(NoProcess):
        system.call(pid, "started_p")
    parent = harness.probe()
    linked = parent.run(lambda probe: probe.start_link(Server))
    assert call_handler(harness, linked, stop_handler("stopped", "ok")) == "ok"
    assert harness.until(lambda: parent.first_message(Exit)) == Exit(linked, "stopped")
    watched, ref = parent.run(lambda probe: probe.start_monitor(Server, {}, "my_test_name"))
    assert call_handler(harness, "my_test_name", stop_handler("stopped", "ok")) == "ok"
    assert harness.until(lambda: parent.first_message(Down)) == Down(ref, watched, watched, "stopped")


def test_start_event_timeout(harness, start):
    pid = start({"timeout_s": 0.01})
    harness.until(lambda: debug.get_state(harness.system, pid) == [Timeout()])
    pid = start({"timeout_s": 30.0})
    assert harness.system.call(pid, "ping") == "ping"
    assert debug.get_state(harness.system, pid) == []


def test_start_event_timeout_zero(harness, start):
    """A zero timeout fires immediately if the mailbox is empty, before any later message."""
    pid = start({"timeout_s": 0})
    harness.until(lambda: debug.get_state(harness.system, pid) == [Timeout()])
    harness.system.cast(pid, "after")
    harness.until(lambda: debug.get_state(harness.system, pid) == [Timeout(), "after"])


def test_stop1(harness, start):
    pid = start()
    harness.system.stop_process(pid)
    assert not harness.system.is_alive(pid) and harness.exit_reason(pid) == "normal"
    with pytest.raises(NoProcess):
        harness.system.stop_process(pid)


def test_stop2(harness, start):
    pid = start()
    harness.system.stop_process(pid, "other_reason")
    assert harness.exit_reason(pid) == "other_reason"
    assert harness.system.env["terminated"] == ["other_reason"]


def test_stop3(harness, start):
    pid = start()
    with pytest.raises(ValueError, match="timeout_s is -1"):
        harness.system.stop_process(pid, "other_reason", -1)
    assert harness.system.is_alive(pid)
    harness.system.stop_process(pid)


def test_stop4(harness, start):
    start(name="to_stop")
    harness.system.stop_process("to_stop")
    assert harness.system.whereis("to_stop") is None
    with pytest.raises(NoProcess):
        harness.system.stop_process("to_stop")


def test_stop_reports_failure_in_terminate(harness, start):
    with pytest.raises(ProcessDown, match="OSError: disk"):
        harness.system.stop_process(start({"state": lambda: (_ for _ in ()).throw(OSError("disk"))}))


@pytest.mark.parametrize("reason", ["normal", "shutdown", ("shutdown", "reason")])
def test_crash_is_not_reported_for_normal_exit(harness, start, reason):
    pid = start()
    with pytest.raises(ProcessDown) as error:
        call_handler(harness, pid, stop_handler(reason))
    assert error.value.reason == reason
    harness.exit_reason(pid)
    assert harness.reports("crash") == harness.reports("terminate") == []


def test_crash(harness, start):
    """A crash makes two reports: the server's own, and the runtime's."""
    pid = start({"state": "state4"})
    with pytest.raises(ProcessDown) as error:
        call_handler(harness, pid, raising_handler(ValueError("crashed")))
    assert isinstance(error.value.reason, Crash)
    harness.exit_reason(pid)
    [crash], [terminate] = harness.reports("crash"), harness.reports("terminate")
    assert (crash["pid"], crash["error_info"], crash["trap_exit"]) == (str(pid), "ValueError: crashed", False)
    assert "in handler" in crash["traceback"]
    assert terminate["state"] == "('formatted', 'state4')" and "run" in terminate["last_message"]


def test_loop_start_fail(harness):
    """A failed start reaches the parent only as an exception, without an `Exit` or `Down` message."""
    parent = harness.probe()
    for init in ("stop", "error", "raise"):
        with pytest.raises(ProcessDown, match="did not start"):
            harness.probe().run(lambda probe, init=init: probe.start_link(Server, {"init": init}))

    def start_failing_children(probe):
        with pytest.raises(StartError):
            probe.start_link(Server, {"init": "stop"})
        with pytest.raises(StartError):
            probe.start_monitor(Server, {"init": "stop"})

    parent.run(start_failing_children)
    assert parent.run(lambda probe: probe.pid) is parent.pid and parent.seen == []


def test_call(harness, start):
    system = harness.system
    pid = start(name="my_test_name")
    assert system.call("my_test_name", "started_p") == "started_p"

    with pytest.raises(CallTimeout):
        system.call(pid, "never", timeout_s=0.01)
    assert system.call(pid, "still there") == "still there"
    with pytest.raises(ProcessDown, match="bad return value 'badreturn'"):
        call_handler(harness, pid, lambda server, sender, state: "badreturn")


def test_call_reply_can_be_deferred_and_sent_from_outside(harness, start):
    def defer_reply(server, sender, state):
        return NoReply([sender])

    pid, client = start(), harness.probe()
    client.run_async(lambda probe: probe.info(probe.pid, probe.call(pid, ("run", defer_reply))))
    [sender] = harness.until(lambda: debug.get_state(harness.system, pid))
    harness.system.reply(sender, "delayed")
    harness.system.reply(sender, "again")  # A second reply is dropped.
    harness.until(lambda: client.seen == ["delayed"])


def test_send_request(harness, start):
    client, pid = harness.probe(), start()
    client.run(lambda probe: probe.send_request(pid, "hello", "tag"))
    assert harness.until(lambda: client.first_message(Response)) == Response("tag", "hello")
    client.run(lambda probe: probe.send_request(pid, ("run", stop_handler("bad")), "tag2"))
    assert harness.until(lambda: client.first_message(ResponseDown)) == ResponseDown("tag2", "bad")


def test_send_request_receive_reqid_collection(harness, start):
    """Concurrent requests are matched to responses by tag, in any order."""
    client, servers = harness.probe(), [start() for _ in range(10)]

    def send_all(probe):
        for tag, pid in enumerate(servers):
            probe.send_request(pid, tag * tag, tag)

    client.run(send_all)
    harness.until(lambda: len(client.seen) == 10)
    assert {response.tag: response.value for response in client.seen} == {tag: tag * tag for tag in range(10)}


def test_cast(harness, start):
    pid = start()
    harness.system.cast(pid, "message")
    assert debug.get_state(harness.system, pid) in ([], ["message"])
    harness.until(lambda: debug.get_state(harness.system, pid) == ["message"])
    harness.system.cast(pid, stop_handler("stopped"))
    assert harness.exit_reason(pid) == "stopped"


def test_cast_fast(harness, start):
    """A cast to an unknown or dead process returns immediately, without an error."""
    harness.system.cast("nobody", "message")
    pid = start()
    harness.system.kill(pid)
    harness.system.cast(pid, "message")


def test_info(harness, start):
    pid = start()
    harness.system.info(pid, "message")
    harness.until(lambda: debug.get_state(harness.system, pid) == ["message"])
    harness.system.info(pid, stop_handler("stopped"))
    assert harness.exit_reason(pid) == "stopped"


def test_continue(harness, start):
    """A continuation runs before queued messages, can follow init or any handler, and can be chained."""
    pid = start({"continue_": "first"})
    assert debug.get_state(harness.system, pid) == ["first"]

    def chain(server, sender, state):
        server.cast(server.pid, "waits")
        return Reply("ok", state, continue_=lambda server, _sender, state: NoReply([*state, "one"], continue_="two"))

    call_handler(harness, pid, chain)
    harness.until(lambda: debug.get_state(harness.system, pid) == ["first", "one", "two", "waits"])
    call_handler(harness, pid, lambda server, sender, state: Reply("ok", state, continue_=stop_handler("continued")))
    assert harness.exit_reason(pid) == "continued"


def test_handle_event_timeout(harness, start):
    """A message that arrives before the timeout cancels it."""
    pid = start()
    call_handler(harness, pid, lambda server, sender, state: Reply("ok", state, timeout_s=0.01))
    harness.until(lambda: debug.get_state(harness.system, pid) == [Timeout()])
    call_handler(harness, pid, lambda server, sender, state: Reply("ok", [], timeout_s=3000))
    harness.system.cast(pid, "message")
    harness.until(lambda: debug.get_state(harness.system, pid) == ["message"])


def test_handle_event_timeout_zero(harness, start):
    pid = start()
    for send in (harness.system.cast, harness.system.info):
        send(pid, lambda server, sender, state: NoReply([], timeout_s=0))
        harness.until(lambda: debug.get_state(harness.system, pid) == [Timeout()])


def test_handle_event_timeout_plain(harness, start):
    """Queued messages are handled before a timeout."""
    pid = start()

    def queue_message_and_set_timeout(server, sender, state):
        server.cast(server.pid, "waits")
        return NoReply([], timeout_s=0)

    harness.system.cast(pid, queue_message_and_set_timeout)
    harness.until(lambda: debug.get_state(harness.system, pid))
    assert debug.get_state(harness.system, pid) == ["waits"]


def test_calling_self(harness, start):
    with pytest.raises(ProcessDown, match="calls itself"):
        call_handler(harness, start(), lambda server, sender, state: Reply(server.call(server.pid, "me"), state))


def test_otp_7669(harness):
    """After an init timeout, the process and its name are gone before the caller sees the error."""
    harness.system.spawn(Server, {}, "sleeper")
    assert start_failure_reason(harness, init="sleep") == "timeout"
    assert [process.name for process in harness.system.processes()] == ["sleeper"]


def test_call_format_status(harness, start):
    pid = start({"state": "secret"}, "named")
    status = debug.get_status(harness.system, pid)
    assert (status.pid, status.name, status.state) == (pid, "named", ("formatted", "secret"))
    assert (status.module, status.status) == (f"{__name__}:Server", "running")


def test_error_format_status(harness, start):
    pid = start({"state": "secret"})
    harness.system.crash(pid)
    harness.exit_reason(pid)
    [report] = harness.reports("terminate")
    assert report["state"] == "('formatted', 'secret')"


def test_terminate_crash_format(harness, start):
    def fail_in_terminate():
        raise OSError("in terminate")

    pid = start({"state": fail_in_terminate})
    harness.system.cast(pid, stop_handler("normal"))
    assert str(harness.exit_reason(pid)) == "OSError: in terminate"
    assert "formatted" in harness.reports("terminate")[0]["state"]


class BrokenFormatStatus(Server):
    def format_status(self, state):
        raise ValueError(state)


def test_crash_in_format_status(harness):
    pid = harness.system.spawn(BrokenFormatStatus, {"state": "secret"})
    formatted = debug.get_status(harness.system, pid).state
    assert formatted.endswith("BrokenFormatStatus.format_status failed: ValueError")
    harness.system.crash(pid)
    harness.exit_reason(pid)
    assert "secret" not in str(harness.reports("terminate")[0]["state"])


def test_get_state(harness, start):
    pid = start({"state": ["state"]})
    assert debug.get_state(harness.system, pid) == ["state"]
    debug.suspend(harness.system, pid)
    assert debug.get_state(harness.system, pid) == ["state"]


def test_replace_state(harness, start):
    pid = start({"state": [1]})
    assert debug.replace_state(harness.system, pid, lambda state: [*state, 2]) == [1, 2]
    with pytest.raises(debug.CallbackFailed, match="ZeroDivisionError"):
        debug.replace_state(harness.system, pid, lambda state: 1 / 0)
    assert debug.get_state(harness.system, pid) == [1, 2]


def test_call_with_huge_message_queue(harness, start):
    """A long mailbox does not slow down the calls that its process makes."""
    client, pid = harness.probe(), start()
    client.run_async(
        lambda probe: [probe.info(probe.pid, n) for n in range(10_000)] and probe.info(pid, probe.call(pid, 1))
    )
    harness.until(lambda: debug.get_state(harness.system, pid) == [1])


def assert_missing_handler_crashes(harness, kind, message):
    """Assert that a "call" or "cast" to a server without handlers crashes it with `message`."""
    pid = harness.system.spawn(Bare)
    if kind == "call":
        with pytest.raises(ProcessDown, match=message):
            harness.system.call(pid, "x")
    else:
        harness.system.cast(pid, "x")
    assert message in str(harness.exit_reason(pid))


def test_undef_handle_call(harness):
    assert_missing_handler_crashes(harness, "call", "does not implement handle_call")


def test_undef_handle_cast(harness):
    assert_missing_handler_crashes(harness, "cast", "does not implement handle_cast")


def test_undef_handle_info(harness):
    """Unexpected info messages are dropped, as by OTP's default handler."""
    pid = harness.system.spawn(Bare)
    harness.system.info(pid, "x")
    assert debug.get_state(harness.system, pid) is None


def test_undef_handle_continue(harness):
    class MissingHandleContinue(Bare):
        def init(self, args):
            return Ok(None, continue_="on")

    pid = harness.system.spawn(MissingHandleContinue)
    assert "does not implement handle_continue" in str(harness.exit_reason(pid))


def test_undef_code_change(harness):
    pid = harness.system.spawn(Bare)
    debug.suspend(harness.system, pid)
    debug.change_code(harness.system, pid, None, 1, None)
    debug.resume(harness.system, pid)
    assert debug.get_state(harness.system, pid) is None


def test_undef_terminate1(harness):
    pid = harness.system.spawn(Bare)
    harness.system.stop_process(pid)
    assert harness.exit_reason(pid) == "normal"


def test_undef_terminate2(harness):
    pid = harness.system.spawn(Bare)
    harness.system.stop_process(pid, {"other": "reason"})
    assert harness.exit_reason(pid) == {"other": "reason"}


def test_undef_in_terminate(harness, start):
    pid = start({"state": lambda: undefined_name})  # noqa: F821
    harness.system.cast(pid, stop_handler("normal"))
    assert "undefined_name" in str(harness.exit_reason(pid))


def test_undef_in_handle_info(harness, start):
    pid = start()
    harness.system.info(pid, lambda server, sender, state: undefined_name)  # noqa: F821
    assert "undefined_name" in str(harness.exit_reason(pid))


def test_call_to_overloaded_server_is_rejected(harness):
    class SmallMailboxServer(Server):
        max_mailbox = 10

    pid = harness.system.spawn(SmallMailboxServer)
    debug.suspend(harness.system, pid)
    for number in range(11):
        harness.system.cast(pid, number)
    harness.until(lambda: harness.system.find(pid).mailbox == 11)
    with pytest.raises(Overloaded, match="11 messages are waiting"):
        harness.system.call(pid, "one more")
    client = harness.probe()
    client.run(lambda probe: probe.send_request(pid, "one more", "tag"))
    assert harness.until(lambda: client.first_message(ResponseDown)) == ResponseDown("tag", "overloaded")
    debug.resume(harness.system, pid)
    harness.until(lambda: harness.system.find(pid).mailbox == 0)
    assert harness.system.call(pid, "now") == "now"


def test_queued_messages_of_coalesced_type_are_merged(harness):
    class SummingServer(Server):
        coalesced = (int,)

        def coalesce(self, waiting, arrived):
            return waiting + arrived

    pid = harness.system.spawn(SummingServer)
    debug.suspend(harness.system, pid)
    for number in range(1, 101):
        harness.system.cast(pid, number)
    harness.system.cast(pid, "other")
    debug.resume(harness.system, pid)
    harness.until(lambda: debug.get_state(harness.system, pid) == [5050, "other"])
    harness.system.cast(pid, 1)
    harness.until(lambda: debug.get_state(harness.system, pid) == [5050, "other", 1])


def test_epoch_counts_registrations_of_a_name(harness, start):
    system = harness.system
    assert system.epoch("a") == 0
    start(name="a")
    system.kill("a")
    start(name="a")
    assert system.epoch("a") == 2
    assert call_handler(harness, "a", lambda server, sender, state: Reply(server.epoch, state)) == 2
    anonymous = start()
    system.unregister("a")
    system.register("a", anonymous)
    assert (system.epoch("a"), system.whereis("a")) == (3, anonymous)


def test_process_groups(harness, start):
    system, watcher = harness.system, harness.probe()
    first, second = start(), start()
    ref, members = watcher.run(lambda probe: probe.monitor_group("workers"))
    assert members == []
    system.join("workers", first, second, second)
    assert system.members("workers") == [first, second, second] and system.which_groups() == ["workers"]
    assert system.leave("workers", second) and system.members("workers") == [first, second]
    system.kill(second)
    assert system.members("workers") == [first]
    assert not system.leave("workers", second)
    harness.until(lambda: len(watcher.seen) == 3)
    assert [(change.ref is ref, change.kind, change.pids) for change in watcher.seen] == [
        (True, "join", (first, second, second)),
        (True, "leave", (second,)),
        (True, "leave", (second,)),
    ]
    with pytest.raises(NoProcess):
        system.join("workers", second)


def test_links_and_trapping(harness, start):
    """Links are mutual, a normal exit kills no linked process, and a child exits with its parent.

    The child exits even if it traps exits.
    """
    plain, trapping = start(), harness.probe()
    other = start()
    trapping.run(lambda probe: (probe.link(plain), probe.link(other)))
    harness.system.exit(plain, "bad")
    assert harness.until(lambda: trapping.first_message(Exit)) == Exit(plain, "bad")
    assert harness.system.is_alive(trapping.pid)
    child = trapping.run(lambda probe: probe.start_link(Server, {"trap": True}))
    harness.system.stop_process(trapping.pid)
    assert harness.exit_reason(child) == "normal"
    assert harness.system.is_alive(other)


def test_kill_cannot_be_trapped(harness):
    linked, victim = harness.probe(), harness.probe()
    linked.run(lambda probe: probe.link(victim.pid))
    harness.system.exit(victim.pid, "kill")
    assert harness.until(lambda: linked.first_message(Exit)) == Exit(victim.pid, "killed")


def test_monitors(harness, start):
    watcher, pid = harness.probe(), start(name="a")
    ref = watcher.run(lambda probe: probe.monitor("a"))
    unknown_ref = watcher.run(lambda probe: probe.monitor("nobody"))
    cancelled_ref = watcher.run(lambda probe: probe.monitor("a"))
    watcher.run(lambda probe: probe.demonitor(cancelled_ref))
    harness.system.kill("a")
    harness.until(lambda: len(watcher.seen) == 2)
    assert watcher.seen == [Down(unknown_ref, "nobody", None, "noproc"), Down(ref, "a", pid, "killed")]
