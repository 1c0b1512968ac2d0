"""What the dispatcher promises beyond OTP's cases: one thread for many, and nobody waits for another's long turn."""

import os
import socket
import threading
import time

import pytest

from flurm.otp import TIMEOUT, Dispatcher, GenServer, NoReply, Ok, Reply
from flurm.otp.runtime import turns
from flurm.otp.runtime.dispatcher import MESSAGES_A_TURN
from flurm.otp.runtime.threads import GHOST
from flurm.threads import helper, step_aside

DEADLINE_S = 30.0


class Doer(GenServer):
    """Does what it is sent."""

    dispatched = True

    def handle_call(self, work, sender, state):
        return Reply(work(), state)

    def handle_cast(self, work, state):
        work()
        return NoReply(state)


class UrgentDoer(Doer):
    urgent = True


class DoerOnAThread(Doer):
    dispatched = False


@pytest.fixture
def system():
    system = Dispatcher()
    yield system
    system.stop()


@pytest.fixture
def no_watchdog(monkeypatch):
    monkeypatch.setattr(turns.Turns, "_guard_turns", lambda self: None)


def until(condition):
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.001)


def at_rest(system, *kinds):
    """Processes that have left the threads on which they began."""
    pids = [system.spawn(kind) for kind in kinds]
    shared = [system.find(pid).actor_inbox for pid, kind in zip(pids, kinds, strict=True) if kind.dispatched]
    until(lambda: not any(inbox.claim.locked() for inbox in shared))
    return pids


def test_dispatched_processes_share_a_thread_and_others_have_their_own(no_watchdog, system):
    pids = at_rest(system, Doer, Doer, Doer, DoerOnAThread)
    *shared, own = (system.call(pid, threading.get_ident) for pid in pids)
    assert len(set(shared)) == 1 and own not in shared


def test_others_go_on_beside_a_process_that_hangs_without_saying_so(system):
    stuck, other = at_rest(system, Doer, Doer)
    freed = threading.Event()
    system.cast(stuck, freed.wait)
    assert system.call(other, lambda: "served", DEADLINE_S) == "served"
    assert system.turns.overruns
    freed.set()
    assert system.call(stuck, lambda: "back", DEADLINE_S) == "back"


def test_who_steps_aside_or_calls_another_needs_no_watchdog(no_watchdog, system):
    slow, other = at_rest(system, Doer, Doer)
    freed = threading.Event()
    system.cast(slow, lambda: (step_aside(), freed.wait()))
    system.cast(other, freed.set)
    assert system.call(slow, lambda: system.call(other, lambda: 7, DEADLINE_S), DEADLINE_S) == 7


def test_a_full_mailbox_has_one_turn_like_any_other_and_the_urgent_go_first(no_watchdog, system):
    sender, flooded, plain, urgent = at_rest(system, Doer, Doer, Doer, UrgentDoer)
    order = []

    def send():
        for _ in range(3 * MESSAGES_A_TURN):
            system.cast(flooded, lambda: order.append("flooded"))
        system.cast(plain, lambda: order.append("plain"))
        system.cast(urgent, lambda: order.append("urgent"))

    system.cast(sender, send)
    until(lambda: len(order) == 3 * MESSAGES_A_TURN + 2)
    assert (order.index("urgent"), order.index("plain")) == (0, 1 + MESSAGES_A_TURN)


def test_no_message_is_lost_or_overtaken_while_the_turns_go_from_thread_to_thread(system):
    pids, count = at_rest(system, Doer, Doer, Doer), 1500
    seen = {pid: [] for pid in pids}

    def send(pid):
        for number in range(count):
            system.cast(pid, lambda number=number: (number % 7 or step_aside(), seen[pid].append(number)))
            if number % 50 == 0:
                system.call(pid, int, DEADLINE_S)

    for pid in pids:
        helper("sends", lambda pid=pid: send(pid)).start()
    until(lambda: all(len(each) == count for each in seen.values()))
    assert all(each == list(range(count)) for each in seen.values())


def test_a_deadline_that_comes_before_the_last_one_is_kept(system):
    timed_out = threading.Event()

    class Waiter(GenServer):
        dispatched = True

        def init(self, args):
            return Ok(None, timeout_s=3600)

        def handle_info(self, message, state):
            if message is TIMEOUT:
                timed_out.set()
            return NoReply(state, timeout_s=None if message is TIMEOUT else message)

    system.info(*at_rest(system, Waiter), 0.01)
    assert timed_out.wait(DEADLINE_S)


def test_input_is_told_once_or_until_it_is_read(system):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        told = []
        system.turns.watch_once(ours.fileno(), lambda: told.append("once"))
        theirs.send(b"abc")
        until(lambda: told)
        system.turns.forget(ours.fileno())
        system.turns.watch(ours.fileno(), lambda: told.append(ours.recv(1, socket.MSG_DONTWAIT)))
        until(lambda: len(told) == 4)
        system.turns.forget(ours.fileno())
    assert told[0] == "once" and sorted(told[1:]) == [b"a", b"b", b"c"]


def test_what_a_dispatched_process_begins_is_its_own_and_its_ghost_is_shown(system):
    system.spawn(Doer, name="owner")
    freed, entered = threading.Event(), threading.Event()
    system.call("owner", lambda: system.beside(freed.wait, "waits"))
    system.cast("owner", lambda: (entered.set(), freed.wait()))
    entered.wait(DEADLINE_S)
    system.kill("owner")
    assert system.helpers()["owner"] == {"waits": 1, GHOST: 1}
    freed.set()


def test_processor_time_is_counted_by_process(system):
    busy, idle = at_rest(system, Doer, Doer)
    system.call(busy, lambda: sum(len(os.urandom(1 << 20)) for _ in range(5)), DEADLINE_S)
    until(lambda: system.find(busy).cpu_s > system.find(idle).cpu_s + 0.001)


def test_its_threads_end_with_it():
    before = set(threading.enumerate())
    system = Dispatcher()
    system.call(system.spawn(Doer), step_aside)
    system.stop()
    until(lambda: set(threading.enumerate()) <= before)
    assert not system.processes()
