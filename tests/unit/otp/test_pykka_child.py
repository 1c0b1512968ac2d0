"""Unmodified pykka actors as children of a supervisor."""

import gc
import threading
import weakref
from functools import partial

import pykka
import pytest

from flurm.otp import (
    ONE_FOR_ALL,
    ONE_FOR_ONE,
    PERMANENT,
    REST_FOR_ONE,
    SIMPLE_ONE_FOR_ONE,
    TRANSIENT,
    CallTimeout,
    Child,
    StartError,
    Supervisor,
    debug,
)
from flurm.otp.runtime.sim import Simulation
from tests.support.otp.actors import DEADLINE_S, Counter, running_system
from tests.support.otp.pykka_actors import PlainActor, empty_registry, fail  # noqa: F401
from tests.support.waiting import wait_until


def children_of_root(system):
    return dict(system.actor_ref("root").proxy().children().get(timeout=DEADLINE_S))


@pytest.mark.parametrize(
    ("strategy", "totals"), [(ONE_FOR_ONE, [6, 5, 6]), (ONE_FOR_ALL, [5, 5, 5]), (REST_FOR_ONE, [6, 5, 5])]
)
def test_strategy_restarts_actors_with_their_arguments(strategy, totals):
    with running_system(*(Child(name, PlainActor, {"total": 5}) for name in "abc"), strategy=strategy) as system:
        old = children_of_root(system)
        pykka.get_all([ref.proxy().add(1) for ref in old.values()])
        old["b"].tell(fail)
        wait_until(lambda: system.epoch("b") == 2)
        new = children_of_root(system).values()
        assert [ref.proxy().total.get() for ref in new] == totals
        assert set(pykka.ActorRegistry.get_by_class(PlainActor)) == set(new)


def test_crash_of_a_gen_server_stops_and_restarts_its_pykka_sibling():
    events = []
    with running_system(
        Child("a", Counter), Child("b", PlainActor, {"events": events}), strategy=ONE_FOR_ALL
    ) as system:
        system.crash("a")
        wait_until(lambda: events == ["on_start", "on_stop", "on_start"])


def test_dynamic_child_gets_positional_and_keyword_arguments():
    with running_system(Child("a", partial(PlainActor, ["given"])), strategy=SIMPLE_ONE_FOR_ONE) as system:
        proxy = system.actor_ref(system.start_child("root", {"total": 7})).proxy()
        assert (proxy.events.get(), proxy.total.get()) == (["given", "on_start"], 7)
        assert system.count_children("root")["workers"] == 1


@pytest.mark.parametrize(("restart", "running"), [(PERMANENT, ["a"]), (TRANSIENT, [])])
def test_stop_is_a_normal_exit(restart, running):
    with running_system(Child("a", PlainActor, restart=restart)) as system:
        system.actor_ref("a").stop()
        assert list(children_of_root(system)) == running


def test_tree_and_status_show_the_actor():
    with running_system(Child("a", PlainActor)) as system:
        system.actor_ref("a").stop()
        children_of_root(system)["a"].ask("hello")
        (node,) = system.tree()[0]["children"]
        assert [node[key] for key in ("id", "kind", "status", "restarts", "handled")] == [
            "a",
            "worker",
            "running",
            1,
            1,
        ]
        status = debug.get_status(system, "a")
        assert status.module.endswith(":PlainActor") and status.state == {"attributes": ["events", "total"]}


def test_state_is_the_attributes():
    with running_system(Child("a", PlainActor)) as system:
        debug.replace_state(system, "a", lambda state: state | {"total": 4})
        system.actor_ref("a").proxy().add(1).get()
        assert debug.get_state(system, "a") == {"events": ["on_start"], "total": 5}


def test_constructor_can_send_to_its_own_actor():
    class Eager(PlainActor):
        def __init__(self):
            super().__init__()
            self.actor_ref.proxy().add(3)

    with running_system(Child("a", Eager)) as system:
        assert system.actor_ref("a").proxy().total.get() == 3


def test_actor_ref_waits_for_the_constructor():
    gate = threading.Event()

    class Slow(PlainActor):
        def __init__(self):
            gate.wait(DEADLINE_S)
            super().__init__()

    with running_system() as system:
        system.beside(lambda: system.start_child("root", Child("a", Slow)))
        wait_until(lambda: system.whereis("a"))
        with pytest.raises(CallTimeout):
            system.actor_ref("a", timeout_s=0)
        gate.set()
        assert system.actor_ref("a", DEADLINE_S).ask("hello") == "hello"


def test_supervisor_does_not_wait_for_on_start():
    class NeedsSibling(pykka.ThreadingActor):
        def on_start(self):
            (self.sibling,) = wait_until(lambda: pykka.ActorRegistry.get_by_class(PlainActor))

    with running_system(Child("a", NeedsSibling), Child("b", PlainActor)) as system:
        system.call("a", "started?", DEADLINE_S)
        assert system.actor_ref("a").proxy().sibling.get() is system.actor_ref("b")


@pytest.mark.parametrize(("constructor", "message"), [(fail, "ValueError: boom"), (lambda _: None, "must call super")])
def test_bad_constructor_is_a_start_error(constructor, message):
    with running_system() as system, pytest.raises(StartError, match=f"Broken did not start: .*{message}"):
        system.spawn(type("Broken", (pykka.ThreadingActor,), {"__init__": constructor}))


def test_exited_process_is_freed():
    with running_system() as system:
        pid = system.spawn(PlainActor)
        process = weakref.ref(system.find(pid))
        system.actor_ref(pid).stop()
        wait_until(lambda: gc.collect() >= 0 and process() is None)


def test_simulated_actor_gets_otp_messages_and_is_not_registered():
    system, events = Simulation(), []
    system.start(Supervisor(children=(Child("a", PlainActor, {"events": events}),)))
    system.send_after(60, "timer", "a")
    system.actor_ref("a").tell("tell")
    system.cast("a", "cast")
    assert system.call("a", "call") == "call"
    system.sleep(61)
    assert pykka.ActorRegistry.get_by_class(PlainActor) == []
    system.stop()
    assert events == ["on_start", "tell", "cast", "call", "timer", "on_stop"]
