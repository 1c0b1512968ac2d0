"""Tests that no work is lost when one dispatcher thread replaces another."""

import threading

from flurm.otp.runtime.run_queue import RunQueue
from flurm.util.threads import hand_off_dispatcher
from tests.support.waiting import wait_until


def test_work_runs_if_replaced_thread_consumes_successors_wakeup(monkeypatch):
    turns, done = RunQueue(), threading.Event()

    def consume_wakeup():
        """Act as a thread that the watchdog replaces just before it consumes a wakeup."""
        hand_off_dispatcher()
        wait_until(lambda: turns._runner.needs_wakeup)
        threading.Event().wait(0.05)  # Let the successor get from checking the queue to sleeping.
        with monkeypatch.context() as patch:
            patch.setattr(turns._waker, "notify", lambda: None)  # The wakeup is consumed before the successor sees it.
            turns.add(done.set)

    try:
        turns.add(consume_wakeup)
        assert done.wait(5)
    finally:
        turns.close()
