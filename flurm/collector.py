"""Python's cycle collector, set for FLURM's programs: their records are many, live long, and make no cycles."""

import atexit
import gc
import time

LONG_S = 0.05
"""Processor time of a look at everything, during which no other thread runs, nor sends a heartbeat."""
_OLDEST = 2
_begun_s = 0.0


def spare_the_collector() -> None:
    """Look seldom, not again at what took long, and not at all at the program's end, where that is a seventh of a
    command's time."""
    gc.set_threshold(5000)
    if _leave_aside not in gc.callbacks:
        gc.callbacks.append(_leave_aside)
    atexit.register(gc.freeze)


def _leave_aside(phase: str, info: dict[str, int]) -> None:
    """The branches of tables with a million jobs would take seconds. What is left aside is still freed when nothing
    refers to it; lost are only the few cycles that were in use at that moment."""
    global _begun_s
    if info["generation"] == _OLDEST:
        if phase == "start":
            _begun_s = time.thread_time()
        elif time.thread_time() - _begun_s > LONG_S:
            gc.freeze()
