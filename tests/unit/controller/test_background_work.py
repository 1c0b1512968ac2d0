"""Tests of what keeps pauses short and memory low: throttling, sorting in runs, and collector and malloc settings."""

import contextlib
import platform
import random
import subprocess
import sys

import pytest

from flurm.util import merge_sort, throttle
from flurm.util.threads import run_in_thread


class FakeTime:
    """A replacement for the `time` module whose clocks advance only on request."""

    def __init__(self):
        self.cpu_s, self.waited_s, self.pauses_s = 0.0, 0.0, []
        self.sleep = self.pauses_s.append

    def thread_time(self):
        return self.cpu_s

    def monotonic(self):
        return self.cpu_s + self.waited_s + sum(self.pauses_s)

    def work(self, wait_s=0.0):
        """Compute for about a second in small steps, each of which also waits for `wait_s`."""
        for _ in throttle.yielding(range(4096), every=2):
            self.cpu_s += 1 / 4096
            self.waited_s += wait_s


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(throttle, "time", fake := FakeTime())
    monkeypatch.setattr(throttle, "_pace", throttle._SharedPace())
    return fake


def test_throttled_thread_uses_its_share_in_short_slices(clock):
    with throttle.throttled():
        clock.work()
    assert clock.cpu_s / clock.monotonic() == pytest.approx(throttle.CPU_SHARE, rel=0.01)
    assert clock.cpu_s / len(clock.pauses_s) < 1.5 * throttle.SLICE_S


def test_thread_that_mostly_waits_is_not_slowed_further(clock):
    with throttle.throttled():
        clock.work(wait_s=0.001)
    assert clock.pauses_s == []


def test_overlapping_blocks_of_simulated_actors_leave_the_thread_unthrottled(clock):
    with contextlib.ExitStack() as second, throttle.throttled():
        second.enter_context(throttle.throttled())
    clock.work()
    assert clock.pauses_s == []


def test_throttling_is_limited_to_its_thread_and_block(clock):
    with throttle.throttled():
        run_in_thread("works", clock.work).result(10)
    clock.work()
    assert clock.pauses_s == []


@pytest.mark.parametrize("count", [0, 1, 8, 9, 500])
def test_merge_sort_equals_sorted(monkeypatch, count):
    monkeypatch.setattr(merge_sort, "RUN_LENGTH", 8)
    items = random.Random(count).choices(range(300), k=count)
    assert list(merge_sort.merge_sorted(items)) == sorted(items)


def run_program(program):
    """Run Python code in a new process, whose global settings it may change, and return the number that it prints."""
    return int(subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, check=True).stdout)


ALWAYS_FREEZE = """
import gc, weakref
from flurm.util import gc_tuning
gc_tuning.CONTROLLER_SLOW_COLLECTION_S = -1
gc_tuning.tune_gc()
gc_tuning.tune_controller_gc()
gc.collect()
"""


def test_collections_scan_few_objects_while_the_queue_grows():
    program = """
sizes, heap = [], []
gc_tuning.MIN_FREEZES_BEFORE_UNFREEZE = 2
gc_tuning.tune_controller_gc(lambda: len(heap) // 10)
gc.callbacks.append(lambda *_: sizes.append(len(gc.get_objects())))
heap.extend([] for _ in range(300_000))
print(max(sizes))
"""
    assert run_program(ALWAYS_FREEZE + program) < 20_000


def test_frozen_cycles_do_not_accumulate():
    program = """
gc_tuning.MIN_FREEZES_BEFORE_UNFREEZE = 5
class Cycle: pass
alive = weakref.WeakSet()
for _ in range(100):
    alive.add(cycle := Cycle())
    cycle.parts = [cycle, *map(str, range(10_000))]
    gc.collect()
print(len(alive))
"""
    assert run_program(ALWAYS_FREEZE + program) < 30


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc's malloc is tuned")
def test_threads_do_not_keep_freed_buffers():
    program = """
import psutil
from concurrent.futures import ThreadPoolExecutor
from flurm.portable.kernel import tune_malloc
tune_malloc()
before, pools = psutil.Process().memory_info().rss, [ThreadPoolExecutor(1) for _ in range(6)]
for pool in pools:
    pool.submit(lambda size: len(b"x" * size), 12 << 20).result()
print(psutil.Process().memory_info().rss - before >> 20)
"""
    assert run_program(program) < 24


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc's malloc is tuned")
def test_copies_of_a_large_reply_return_to_the_system():
    program = """
import psutil
from flurm.portable.kernel import tune_malloc
tune_malloc()
before = psutil.Process().memory_info().rss
len([b"x" * size for size in [3 << 20] * 5])
print(psutil.Process().memory_info().rss - before >> 20)
"""
    assert run_program(program) < 3
