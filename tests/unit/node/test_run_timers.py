"""Tests of the stepd's run clock and of its decisions about stalls and time limits."""

from flurm.node.stepd.run_clock import RunClock
from flurm.node.stepd.stall import StallDetector
from flurm.node.stepd.time_limit import MAX_UNANSWERED, TimeLimit


def test_clock_stands_still_until_every_pause_has_ended():
    now = [0]
    clock = RunClock(lambda: now[0])
    for change in (clock.pause, clock.resume):
        for reason in ("suspended", "frozen"):
            now[0] += 10
            change(reason)
    now[0] += 1
    assert clock.now_s() == 11


def test_late_result_of_an_early_probe_proves_no_stall():
    stall = StallDetector(60)
    stall.on_probe_result(["same"], 1)
    stall.on_probe_started(30)
    stall.on_probe_result(["same"], 100)
    assert not stall.is_stalled


def test_limit_expires_only_after_several_unanswered_queries():
    limit = TimeLimit()
    for _ in range(MAX_UNANSWERED):
        assert not limit.is_expired
        limit.on_unreachable(limit.start_query(), 0)
    assert limit.is_expired


def test_extension_overrides_the_answer_to_an_earlier_query():
    limit = TimeLimit()
    query = limit.start_query()
    limit.set(600, 0)
    limit.on_answer(query, 0, 0)
    assert not limit.is_expired
