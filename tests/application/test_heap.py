"""Memory that many jobs have taken goes back to the system when they are gone."""

import platform
import resource
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from actors import protocol_encoder
from actors.failures import Failures
from flurm.bridge.shown.kept import KeptForms
from flurm.portable import kernel


def test_the_heap_is_trimmed_when_thousands_of_jobs_and_half_of_all_have_gone(monkeypatch):
    published, trimmed = SimpleNamespace(), []
    monkeypatch.setattr(kernel, "give_back_heap", lambda: trimmed.append(len(published.known_cluster.jobs)))
    env = SimpleNamespace(published=published, failures=Failures(time.monotonic))
    encoder, kept = SimpleNamespace(system=SimpleNamespace(env=env), send_after=lambda *_: None), KeptForms()
    for jobs in (0, 900, 0, 50_000, 30_000, 20_000, 20_000, 100, 0, 0):
        published.known_cluster = SimpleNamespace(jobs=range(jobs))
        protocol_encoder.ProtocolEncoder.handle_info(encoder, "sweep", kept)
    assert trimmed == [20_000, 100]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc keeps what is freed, and can be told not to")
def test_what_was_freed_between_living_blocks_is_resident_no_more():
    def resident():
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()

    blocks = [b"x" * 60_000 for _ in range(1000)]
    blocks = blocks[::20]
    before = resident()
    kernel.give_back_heap()
    assert before - resident() > 20 * sum(map(len, blocks)) // 2
