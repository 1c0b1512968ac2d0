"""Tuning of Python's cycle collector for FLURM's many long-lived records, which form no cycles."""

import atexit
import gc
import sys
import time
from collections import deque
from collections.abc import Callable
from functools import cache
from itertools import chain, compress

SLOW_COLLECTION_S = 0.05
"""The CPU time above which a full collection counts as slow. It blocks all other threads, and so heartbeats."""
CONTROLLER_SLOW_COLLECTION_S = 0.01
CONTROLLER_THRESHOLDS = 1000, 3, 2
"""With these, a full collection meets about 15,000 new objects at most, and each takes up to a microsecond."""
MIN_FREEZES_BEFORE_UNFREEZE = 200
BLOCKS_PER_JOB = 100
"""An upper estimate of the memory blocks that one job accounts for, with its index and cache entries."""
_OLDEST_GENERATION = 2
_has_short_pauses = False
_count_jobs: Callable[[], int] = int
_freezes = 0
_blocks_at_first_freeze = 0
_collection_start_s = 0.0


def tune_gc() -> None:
    """Collect less often, freeze the survivors of slow collections, and skip the collection at exit.

    The collection at exit would take a seventh of a command's run time.
    """
    gc.set_threshold(5000)
    if _freeze_if_slow not in gc.callbacks:
        gc.callbacks.append(_freeze_if_slow)
    atexit.register(gc.freeze)


def tune_controller_gc(count_jobs: Callable[[], int] = lambda: 0) -> None:
    """Keep every collection short, however large the heap is. Call this after `tune_gc`.

    `count_jobs` distinguishes a growing queue from a leak. It runs during a collection, so it must not block.
    """
    global _has_short_pauses, _count_jobs
    _has_short_pauses, _count_jobs = True, count_jobs
    gc.set_threshold(*CONTROLLER_THRESHOLDS)
    untrack_map_nodes()


@cache
def untrack_map_nodes() -> None:
    """Exclude the internal nodes of every `immutables.Map` from cycle collection, like their records.

    This is for the controller. Each update of a large table creates a few nodes, and the collector would follow 32
    pointers from each, once per generation. With a million jobs, that takes a fifth of the run time and causes pauses
    of over a second. Reference counting still frees the nodes, but a cycle through a table would leak.
    """
    import ctypes

    from immutables import Map

    if Map.__module__ != "immutables._map":
        return  # The library's C extension is not available.
    untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
    node_type_ids = {id(type(root)) for size in (1, 32) for root in gc.get_referents(Map(dict.fromkeys(range(size))))}

    def untrack_young_nodes(phase: str, _: dict[str, int]) -> None:
        """Remove the youngest `immutables.Map` nodes from garbage collection at the start of a collection."""
        if phase == "start":
            young: list[object] = []
            map_nodes = compress(young, map(node_type_ids.__contains__, map(id, map(type, young))))
            steps = map(young.extend, map(gc.get_objects, [0])), map(untrack, map_nodes), map(list.clear, [young])
            # Use one C call so that no other thread runs. A thread that is still building a tuple in `young` would
            # fail.
            deque(chain(*steps), 0)

    gc.callbacks.insert(0, untrack_young_nodes)


def _freeze_if_slow(phase: str, info: dict[str, int]) -> None:
    """Freeze all surviving objects after a slow full collection. Registered as a GC callback.

    Rescanning the data of a million jobs would take seconds. Reference counting still frees frozen objects. Only the
    few cycles that were alive at that moment leak.
    """
    global _collection_start_s
    if info["generation"] == _OLDEST_GENERATION:
        limit_s = CONTROLLER_SLOW_COLLECTION_S if _has_short_pauses else SLOW_COLLECTION_S
        if phase == "start":
            _collection_start_s = time.thread_time()
        elif time.thread_time() - _collection_start_s > limit_s:
            _freeze_unless_leaking()


def _freeze_unless_leaking() -> None:
    """Freeze all objects, or unfreeze them all if the heap has doubled over many freezes, not counting jobs.

    Code that keeps building large cycles, such as a site's plugin, would otherwise leak without limit. The price is one
    long collection.
    """
    global _freezes, _blocks_at_first_freeze
    if not _freezes:
        _blocks_at_first_freeze = sys.getallocatedblocks()
    _freezes += 1
    max_blocks = 2 * _blocks_at_first_freeze + BLOCKS_PER_JOB * _count_jobs()
    if _freezes > MIN_FREEZES_BEFORE_UNFREEZE and sys.getallocatedblocks() > max_blocks:
        _freezes = 0
        gc.unfreeze()
    else:
        gc.freeze()
