"""Heap memory is returned to the operating system while the heap is small, and after many jobs are purged."""

import platform
import resource
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from actors import protocol_encoder
from flurm.bridge.info.response_cache import ResponseCache
from flurm.controller.failure_tracker import FailureTracker
from flurm.portable import kernel


def test_heap_is_trimmed_with_few_jobs_and_when_their_number_halves(monkeypatch):
    published, trimmed = SimpleNamespace(), []
    monkeypatch.setattr(kernel, "trim_heap", lambda: trimmed.append(len(published.known_cluster.jobs)))
    env = SimpleNamespace(published=published, failures=FailureTracker(time.monotonic))
    encoder, cache = SimpleNamespace(system=SimpleNamespace(env=env), send_after=lambda *_: None), ResponseCache()
    for jobs in (0, 900, 50_000, 30_000, 20_000, 20_000, 100, 100):
        published.known_cluster = SimpleNamespace(jobs=range(jobs))
        protocol_encoder.ProtocolEncoder.handle_info(encoder, "sweep", cache)
    assert trimmed == [0, 900, 20_000, 100, 100]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_trim_releases_memory_freed_between_live_blocks():
    def resident_bytes():
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()

    blocks = [b"x" * 60_000 for _ in range(1000)]
    blocks = blocks[::20]
    before = resident_bytes()
    kernel.trim_heap()
    assert before - resident_bytes() > 20 * sum(map(len, blocks)) // 2
