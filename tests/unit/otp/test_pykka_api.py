"""pykka's API on every kind of process. The shared tests also run on pykka alone, which is their reference."""

import sys

import pykka
import pytest
from pykka import ActorDeadError, ActorRegistry

from flurm.otp import (
    TEMPORARY,
    TIMEOUT,
    Child,
    Dispatcher,
    GenServer,
    GenStatem,
    NoReply,
    Ok,
    Overloaded,
    Reply,
    StartError,
    Supervisor,
    System,
    debug,
)
from flurm.otp.gen_statem import Begin, Call, Cast, KeepState, ReplyTo
from tests.support.otp.actors import DEADLINE_S, Counter, record_events
from tests.support.otp.pykka_actors import PlainActor, RecordsHooks, blocked, empty_registry, fail  # noqa: F401
from tests.support.waiting import wait_until


class Server(RecordsHooks, GenServer):
    max_mailbox = 10
    coalesced = (float,)
    add = PlainActor.add

    def init(self, args):
        self.events, self.total = args["events"], 0
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply(PlainActor.on_receive(self, request), state)

    def handle_cast(self, message, state):
        PlainActor.on_receive(self, message)
        return NoReply(state)


class DispatchedServer(Server):
    dispatched = True


class Machine(RecordsHooks, GenStatem):
    callback_mode = "state_functions"
    add = PlainActor.add

    def init(self, args):
        self.events, self.total = args["events"], 0
        return Begin("ready", None)

    def ready(self, event, data):
        match event:
            case Call(request, sender):
                return KeepState(actions=ReplyTo(sender, PlainActor.on_receive(self, request)))
            case Cast(message):
                PlainActor.on_receive(self, message)
        return KeepState()


BEHAVIOURS = [Server, DispatchedServer, Machine]
SUPERVISED = [*BEHAVIOURS, PlainActor]
PYKKA_ALONE = "pykka alone"


def only(*kinds):
    return pytest.mark.parametrize("ref", kinds, indirect=True)


@pytest.fixture
def system():
    system = Dispatcher()
    yield system
    system.stop()
    ActorRegistry.stop_all(timeout=DEADLINE_S)


@pytest.fixture
def events():
    return []


@pytest.fixture(params=[*SUPERVISED, PYKKA_ALONE])
def ref(request, system, events):
    if request.param == PYKKA_ALONE:
        return PlainActor.start(events)
    system.start(Supervisor(children=(Child("a", request.param, {"events": events}, TEMPORARY),)))
    (ref,) = ActorRegistry.get_by_class(request.param)
    assert system.actor_ref("a") is ref
    return ref


def test_actor_is_registered_until_it_stops(ref):
    assert ref.is_alive() and ActorRegistry.get_by_urn(ref.actor_urn) is ref
    assert ref in ActorRegistry.get_by_class(pykka.Actor)
    assert ref.stop() is True
    assert not ref.is_alive() and ref not in ActorRegistry.get_all()
    assert ref.stop() is False


def test_stop_waits_for_earlier_messages_and_fails_later_ones(ref, events):
    with blocked(ref):
        ref.tell("told")
        earlier = ref.ask("asked", block=False)
        stops = [ref.stop(block=False), ref.stop(block=False)]
        later = ref.ask("too late", block=False)
    assert pykka.get_all([earlier, *stops], timeout=DEADLINE_S) == ["asked", True, True]
    assert events == ["on_start", "told", "asked", "on_stop"]
    with pytest.raises(ActorDeadError):
        later.get(timeout=DEADLINE_S)


def test_stopped_actor_raises_actor_dead_error(ref):
    ref.stop()
    for use in (lambda: ref.tell(1), lambda: ref.ask(1), ref.proxy):
        with pytest.raises(ActorDeadError):
            use()


def test_ask_times_out_and_leaves_the_actor_usable(ref):
    with blocked(ref), pytest.raises(pykka.Timeout):
        ref.ask("slow", timeout=0.001)
    assert ref.ask("next") == "next"


def test_actor_stops_itself(ref, events):
    ref.tell(lambda actor: actor.stop())
    wait_until(lambda: events == ["on_start", "on_stop"])
    assert not ref.is_alive()


def test_exception_without_a_caller_runs_on_failure(ref, events):
    ref.tell(fail)
    wait_until(lambda: events == ["on_start", ("on_failure", ValueError, "fail")])
    assert not ref.is_alive() and ref not in ActorRegistry.get_all()


def test_exception_goes_to_the_caller_and_only_a_plain_actor_survives(ref):
    with pytest.raises(ValueError, match="boom"):
        ref.ask(fail)
    assert ref.is_alive() == (ref.actor_class is PlainActor)


def test_exception_in_on_stop_does_not_prevent_the_stop(ref, monkeypatch):
    monkeypatch.setattr(RecordsHooks, "on_stop", fail)
    assert ref.stop(timeout=DEADLINE_S) and not ref.is_alive()


def test_exception_in_on_start_stops_the_actor_without_other_hooks(system, events, monkeypatch):
    monkeypatch.setattr(RecordsHooks, "on_start", fail)
    system.wait(system.spawn(PlainActor, {"events": events}), DEADLINE_S)
    assert events == [] and ActorRegistry.get_by_class(PlainActor) == []


def test_proxy_calls_methods_and_accesses_attributes(ref):
    proxy = ref.proxy()
    proxy.total = 10
    proxy.add.defer(1)
    assert proxy.add(amount=2).get() == 13
    with pytest.raises(TypeError):
        proxy.add("text").get()
    assert proxy.total.get() == 13


def test_broadcast_arrives_and_does_not_crash_the_supervisor(ref, events):
    ActorRegistry.broadcast("all")
    ActorRegistry.broadcast("some", ref.actor_class.__name__)
    assert all(ActorRegistry.stop_all(timeout=DEADLINE_S))
    assert events == ["on_start", "all", "some", "on_stop"]


@only(*SUPERVISED)
def test_kill_fails_the_running_and_the_queued_request(ref, system):
    with blocked(ref) as running:
        queued = ref.ask("queued", block=False)
        system.kill("a")
        assert not ref.is_alive() and ref not in ActorRegistry.get_all()
        for future in (running, queued):
            with pytest.raises(ActorDeadError, match="killed"):
                future.get(timeout=0)


@only(*SUPERVISED)
def test_system_exit_stops_only_its_own_actor(ref, system, events):
    other = PlainActor.start()
    with pytest.raises(ActorDeadError, match="SystemExit"):
        ref.ask(lambda _: sys.exit(1))
    assert events == ["on_start", "on_stop"]
    assert other.ask("alive") == "alive" and system.actor_ref("root").proxy().children().get() == []


@only(*SUPERVISED)
def test_suspended_actor_answers_after_it_resumes(ref, system):
    debug.suspend(system, "a")
    future = ref.ask("later", block=False)
    assert debug.get_status(system, "a").handled == 0
    debug.resume(system, "a")
    assert future.get(timeout=DEADLINE_S) == "later"


@only(Server, DispatchedServer)
def test_full_mailbox_refuses_ask_but_not_stop(ref):
    with blocked(ref):
        for number in range(Server.max_mailbox + 1):
            ref.tell(number)
        with pytest.raises(Overloaded):
            ref.ask("one more")
        stopped = ref.stop(block=False)
    assert stopped.get(timeout=DEADLINE_S) and not ref.is_alive()


@only(Server)
def test_tell_coalesces_like_a_cast(ref, events):
    with blocked(ref):
        ref.tell(1.0)
        ref.tell(2.0)
    ref.stop()
    assert events == ["on_start", 2.0, "on_stop"]


@only(PlainActor, PYKKA_ALONE)
def test_actor_that_sets_its_stopped_event_handles_no_more_messages(ref):
    with blocked(ref):
        ref.tell(lambda actor: actor.actor_stopped.set())
        later = ref.ask("too late", block=False)
    with pytest.raises(ActorDeadError):
        later.get(timeout=DEADLINE_S)


def test_deferred_reply_completes_the_future(system):
    ref = system.actor_ref(system.spawn(Counter))
    future = ref.ask("later", block=False)
    (sender,) = ref.ask("seen")
    system.reply(sender, "first")
    system.reply(sender, "second")
    assert future.get(timeout=0) == "first"


def test_unknown_message_does_not_cancel_the_idle_timeout(system, events):
    class Idle(GenServer):
        def init(self, args):
            self.actor_ref.tell("unknown")
            return Ok(None, timeout_s=0)

        def handle_info(self, message, state):
            events.append(message)
            return NoReply(state)

    system.spawn(Idle)
    wait_until(lambda: events == [TIMEOUT])


@pytest.mark.parametrize("block", [True, False])
def test_stop_all_stops_a_tree_without_restarts(system, block):
    inner = Supervisor(children=tuple(Child(cls.__name__, cls, {"events": []}) for cls in SUPERVISED))
    system.start(Supervisor(children=(Child("inner", inner),)))
    recorder = record_events(system)
    ActorRegistry.stop_all(block=block, timeout=DEADLINE_S)
    recorder.wait_for(lambda event: event.kind == "exited", times=len(SUPERVISED) + 2)
    assert {(event.kind, event.reason) for event in recorder.seen} == {("exited", "shutdown")}
    assert ActorRegistry.get_all() == []


def test_process_that_fails_to_start_is_not_registered(system):
    with pytest.raises(StartError):
        system.spawn(Counter, {"init": "raise"})
    assert ActorRegistry.get_by_class(Counter) == []


def test_gen_server_cannot_start_without_a_system():
    with pytest.raises(TypeError, match="Counter needs an actor system"):
        Counter.start()


def test_gen_server_method_with_other_parameters_is_not_a_hook():
    class Motor(GenServer):
        def handle_call(self, request, sender, state):
            return self.on_start(state)

        def on_start(self, state):
            return Reply("running", state)

    system = System()
    assert system.call(system.spawn(Motor), "start") == "running"
    system.stop()
