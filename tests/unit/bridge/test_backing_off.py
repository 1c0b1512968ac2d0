"""A long query sleeps only while it competes with other threads."""

from types import SimpleNamespace

import pytest

from flurm.util import throttle


@pytest.mark.parametrize(("waited_s", "pauses_s"), [(0, []), (0.02, []), (0.05, [0.05] * 2), (9, [0.1] * 2)])
def test_query_sleeps_as_long_as_it_waited_if_that_exceeds_its_cpu_time(waited_s, pauses_s, monkeypatch):
    clock, slept_s = SimpleNamespace(wall_s=0, cpu_s=0), []
    fake_time = SimpleNamespace(monotonic=lambda: clock.wall_s, thread_time=lambda: clock.cpu_s, sleep=slept_s.append)
    monkeypatch.setattr(throttle, "time", fake_time)
    for _ in throttle.backing_off(range(3)):
        clock.cpu_s += 0.03
        clock.wall_s += 0.03 + waited_s
    assert slept_s == pytest.approx(pauses_s)
