"""The run queue's timers, and a watchdog that sleeps while there is little work."""

import queue
import threading

import pytest

from flurm.otp.runtime.run_queue import RunQueue
from tests.support.waiting import wait_until

DEADLINE_S = 30.0


@pytest.fixture
def delivered():
    return queue.SimpleQueue()


@pytest.fixture
def turns(delivered):
    turns = RunQueue(lambda target, message: delivered.put(message))
    turns.add(lambda: None)
    wait_until(lambda: turns._is_watchdog_asleep)
    yield turns
    turns.close()


def test_earlier_timer_ends_the_wait_for_a_later_one(turns, delivered):
    turns.timers.send_after(1e12, None, "later")
    wait_until(lambda: turns._runner.needs_wakeup)
    turns.timers.send_after(0.01, None, "earlier")
    assert delivered.get(timeout=DEADLINE_S) == "earlier"


def test_cancelled_timer_is_not_delivered(turns, delivered):
    def set_timers():
        turns.timers.cancel(turns.timers.send_after(0.05, None, "cancelled"))
        turns.timers.send_after(0.06, None, "kept")

    turns.add(set_timers)
    assert delivered.get(timeout=DEADLINE_S) == "kept"


def test_timer_fires_while_a_callback_blocks_after_an_idle_time(turns, delivered):
    released = threading.Event()
    turns.add(released.wait)
    turns.timers.send_after(0.05, None, "due")
    try:
        assert delivered.get(timeout=DEADLINE_S) == "due"
    finally:
        released.set()


def test_timer_fires_while_the_queue_is_never_empty(turns, delivered):
    def repeat():
        if delivered.empty():
            turns.add(repeat)

    turns.add(repeat)
    turns.timers.send_after(0.02, None, "due")
    wait_until(lambda: not delivered.empty())


def test_closing_ends_a_sleeping_watchdog():
    before, turns = set(threading.enumerate()), RunQueue()
    turns.add(lambda: None)
    wait_until(lambda: turns._is_watchdog_asleep)
    started = set(threading.enumerate()) - before
    turns.close()
    wait_until(lambda: not any(thread.is_alive() for thread in started))
