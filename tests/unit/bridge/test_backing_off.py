"""A long query sleeps only while it competes with other threads."""

from types import SimpleNamespace

import pytest

from flurm.util import throttle

STEP_S = 0.012


def run_queries(monkeypatch, queries=1, steps=300, other_load=0.0, host_delay_s=0.0):
    """Interleave queries in virtual time, and return their share of the process's time and their pauses."""
    clock, cpu_s, pauses_s = SimpleNamespace(wall_s=0.0, other_s=1.0, query=0), [0.0] * queries, []

    def sleep(duration_s):
        pauses_s.append(duration_s)
        clock.wall_s += duration_s
        clock.other_s += other_load * duration_s

    fake_time = SimpleNamespace(
        monotonic=lambda: clock.wall_s,
        thread_time=lambda: cpu_s[clock.query],
        process_time=lambda: sum(cpu_s) + clock.other_s,
        sleep=sleep,
    )
    monkeypatch.setattr(throttle, "time", fake_time)
    monkeypatch.setattr(throttle, "_query_budget", throttle._QueryBudget())
    loops = [throttle.backing_off(range(steps + 1)) for _ in range(queries)]
    for loop in loops:
        next(loop)
    for step in range(steps):
        clock.query, preempted_s = step % queries, other_load * STEP_S / queries
        clock.other_s += preempted_s
        clock.wall_s += preempted_s + STEP_S + host_delay_s
        cpu_s[clock.query] += STEP_S
        next(loops[clock.query])
    return sum(cpu_s) / (clock.wall_s - steps * host_delay_s), pauses_s


@pytest.mark.parametrize("queries", [1, 8])
@pytest.mark.parametrize("host_delay_s", [0, 0.05, 9])
def test_queries_do_not_sleep_in_an_idle_process(monkeypatch, queries, host_delay_s):
    assert run_queries(monkeypatch, queries, host_delay_s=host_delay_s)[1] == []


@pytest.mark.parametrize("queries", [1, 2, 8])
@pytest.mark.parametrize("host_delay_s", [0, 0.05])
def test_all_queries_together_get_a_third_of_a_busy_process(monkeypatch, queries, host_delay_s):
    assert 0.3 < run_queries(monkeypatch, queries, other_load=1, host_delay_s=host_delay_s)[0] < 0.36


def test_little_other_work_slows_a_query_little(monkeypatch):
    assert run_queries(monkeypatch, other_load=0.05)[0] > 0.8


def test_short_query_does_not_sleep_in_a_busy_process(monkeypatch):
    assert run_queries(monkeypatch, steps=4, other_load=1)[1] == []


@pytest.mark.parametrize("threads", [1, 4])
def test_all_throttled_threads_together_get_a_third_of_a_core(threads):
    pace, wake_s, now_s = throttle._SharedPace(), [0.0] * threads, 0.0
    for _ in range(300):
        start_s = wake_s.pop(0)
        now_s = max(now_s, start_s) + throttle.SLICE_S
        wake_s.append(now_s + pace.pause_after(start_s, throttle.SLICE_S, now_s))
    assert 300 * throttle.SLICE_S / now_s == pytest.approx(1 / 3, abs=0.01)
