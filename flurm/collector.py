"""Python's cycle collector, set for FLURM's programs: their records are many, live long, and make no cycles."""

import atexit
import gc
import time
from collections import deque
from functools import cache
from itertools import chain, compress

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


@cache
def hide_tables() -> None:
    """For a controller: take the branches of all `Map`s out of the collector's sight, as the records in them are.

    Each change of a large table leaves a few new ones, and the collector would follow each to 32 places in memory, once
    in each generation: with a million jobs a fifth of all time, and pauses of over a second. They are still freed when
    nothing refers to them; a cycle that leads through a table would not be.
    """
    import ctypes

    from immutables import Map

    if Map.__module__ != "immutables._map":
        return  # the library has not been compiled
    untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
    kinds = {id(type(root)) for size in (1, 32) for root in gc.get_referents(Map(dict.fromkeys(range(size))))}

    def hide(phase: str, _: dict[str, int]) -> None:
        if phase == "start":
            young: list[object] = []
            branches = compress(young, map(kinds.__contains__, map(id, map(type, young))))
            steps = map(young.extend, map(gc.get_objects, [0])), map(untrack, branches), map(list.clear, [young])
            # In one call, so that no other thread runs: one would fail that is building a tuple which is held here.
            deque(chain(*steps), 0)

    gc.callbacks.insert(0, hide)


def _leave_aside(phase: str, info: dict[str, int]) -> None:
    """What is kept of a million jobs would take seconds. What is left aside is still freed when nothing refers to it;
    lost are only the few cycles that were in use at that moment."""
    global _begun_s
    if info["generation"] == _OLDEST:
        if phase == "start":
            _begun_s = time.thread_time()
        elif time.thread_time() - _begun_s > LONG_S:
            gc.freeze()
