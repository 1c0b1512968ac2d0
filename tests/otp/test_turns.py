"""The threads that take turns lose no work when one relieves the other."""

import threading

from flurm.otp.runtime.turns import Turns
from flurm.threads import step_aside
from tests.application.controllers import until


def test_work_is_done_though_a_relieved_runner_has_answered_the_bell_of_its_successor(monkeypatch):
    turns, done = Turns(), threading.Event()

    def answer_late():
        """As one that the watchdog relieves just before it takes a ring."""
        step_aside()
        until(lambda: turns._runner.wants_bell)
        threading.Event().wait(0.05)  # from its look at the queue to its sleep
        with monkeypatch.context() as patch:
            patch.setattr(turns._bell, "ring", lambda: None)  # taken before the successor has seen it
            turns.add(done.set)

    try:
        turns.add(answer_late)
        assert done.wait(5)
    finally:
        turns.close()
