"""Dispatcher guarantees beyond OTP's: processes share a thread, and a slow one blocks no other."""

import os
import socket
import threading

import pytest

from flurm.otp import TIMEOUT, Dispatcher, GenServer, NoReply, Ok, Reply
from flurm.otp.runtime import run_queue
from flurm.otp.runtime.dispatcher import MAX_MESSAGES_PER_TURN
from flurm.otp.runtime.threads import KILLED_THREAD_PURPOSE
from flurm.util.threads import background_thread, hand_off_dispatcher
from tests.support.waiting import wait_until

DEADLINE_S = 30.0


class FunctionRunner(GenServer):
    """A dispatched server that runs each function that it receives."""

    dispatched = True

    def handle_call(self, work, sender, state):
        return Reply(work(), state)

    def handle_cast(self, work, state):
        work()
        return NoReply(state)


class UrgentRunner(FunctionRunner):
    urgent = True


class ThreadedRunner(FunctionRunner):
    dispatched = False


@pytest.fixture
def system():
    system = Dispatcher()
    yield system
    system.stop()


@pytest.fixture
def no_watchdog(monkeypatch):
    monkeypatch.setattr(run_queue.RunQueue, "_run_watchdog", lambda self: None)


def spawn_idle(system, *classes):
    """Spawn one process per class, and return the pids once dispatched ones leave their startup threads."""
    pids = [system.spawn(cls) for cls in classes]
    inboxes = [system.find(pid).actor_inbox for pid, cls in zip(pids, classes, strict=True) if cls.dispatched]
    wait_until(lambda: not any(inbox.scheduled.locked() for inbox in inboxes))
    return pids


def test_only_dispatched_processes_share_a_thread(no_watchdog, system):
    pids = spawn_idle(system, FunctionRunner, FunctionRunner, FunctionRunner, ThreadedRunner)
    *shared, dedicated = (system.call(pid, threading.get_ident) for pid in pids)
    assert len(set(shared)) == 1 and dedicated not in shared


def test_hung_process_does_not_block_others(system):
    stuck, other = spawn_idle(system, FunctionRunner, FunctionRunner)
    released = threading.Event()
    system.cast(stuck, released.wait)
    assert system.call(other, lambda: "served", DEADLINE_S) == "served"
    assert system.turns.overruns
    released.set()
    assert system.call(stuck, lambda: "back", DEADLINE_S) == "back"


def test_explicit_handoff_and_calls_need_no_watchdog(no_watchdog, system):
    slow, other = spawn_idle(system, FunctionRunner, FunctionRunner)
    released = threading.Event()
    system.cast(slow, lambda: (hand_off_dispatcher(), released.wait()))
    system.cast(other, released.set)
    assert system.call(slow, lambda: system.call(other, lambda: 7, DEADLINE_S), DEADLINE_S) == 7


def test_full_mailbox_gets_one_turn_and_urgent_process_runs_first(no_watchdog, system):
    sender, flooded, plain, urgent = spawn_idle(system, FunctionRunner, FunctionRunner, FunctionRunner, UrgentRunner)
    order = []

    def send():
        for _ in range(3 * MAX_MESSAGES_PER_TURN):
            system.cast(flooded, lambda: order.append("flooded"))
        system.cast(plain, lambda: order.append("plain"))
        system.cast(urgent, lambda: order.append("urgent"))

    system.cast(sender, send)
    wait_until(lambda: len(order) == 3 * MAX_MESSAGES_PER_TURN + 2)
    assert (order.index("urgent"), order.index("plain")) == (0, 1 + MAX_MESSAGES_PER_TURN)


def test_thread_handoff_does_not_lose_or_reorder_messages(system):
    pids, count = spawn_idle(system, FunctionRunner, FunctionRunner, FunctionRunner), 1500
    seen = {pid: [] for pid in pids}

    def send(pid):
        for number in range(count):
            system.cast(pid, lambda number=number: (number % 7 or hand_off_dispatcher(), seen[pid].append(number)))
            if number % 50 == 0:
                system.call(pid, int, DEADLINE_S)

    for pid in pids:
        background_thread("sends", lambda pid=pid: send(pid)).start()
    wait_until(lambda: all(len(numbers) == count for numbers in seen.values()))
    assert all(numbers == list(range(count)) for numbers in seen.values())


def test_earlier_timeout_replaces_later_one(system):
    timed_out = threading.Event()

    class Waiter(GenServer):
        dispatched = True

        def init(self, args):
            return Ok(None, timeout_s=3600)

        def handle_info(self, message, state):
            if message is TIMEOUT:
                timed_out.set()
            return NoReply(state, timeout_s=None if message is TIMEOUT else message)

    system.info(*spawn_idle(system, Waiter), 0.01)
    assert timed_out.wait(DEADLINE_S)


def test_readable_socket_is_reported_once_or_until_drained(system):
    reader, writer = socket.socketpair()
    with reader, writer:
        events = []
        system.turns.watch_once(reader.fileno(), lambda: events.append("once"))
        writer.send(b"abc")
        wait_until(lambda: events)
        system.turns.unwatch(reader.fileno())
        system.turns.watch(reader.fileno(), lambda: events.append(reader.recv(1, socket.MSG_DONTWAIT)))
        wait_until(lambda: len(events) == 4)
        system.turns.unwatch(reader.fileno())
    assert events[0] == "once" and sorted(events[1:]) == [b"a", b"b", b"c"]


def test_helper_and_ghost_threads_are_attributed_to_dispatched_process(system):
    system.spawn(FunctionRunner, name="owner")
    released, entered = threading.Event(), threading.Event()
    system.call("owner", lambda: system.beside(released.wait, "waits"))
    system.cast("owner", lambda: (entered.set(), released.wait()))
    entered.wait(DEADLINE_S)
    system.kill("owner")
    assert system.background_threads()["owner"] == {"waits": 1, KILLED_THREAD_PURPOSE: 1}
    released.set()


def test_cpu_time_is_counted_per_process(system):
    busy, idle = spawn_idle(system, FunctionRunner, FunctionRunner)
    system.call(busy, lambda: sum(len(os.urandom(1 << 20)) for _ in range(5)), DEADLINE_S)
    wait_until(lambda: system.find(busy).cpu_s > system.find(idle).cpu_s + 0.001)


def test_stop_ends_all_dispatcher_threads():
    before = set(threading.enumerate())
    system = Dispatcher()
    system.call(system.spawn(FunctionRunner), hand_off_dispatcher)
    system.stop()
    wait_until(lambda: set(threading.enumerate()) <= before)
    assert not system.processes()
