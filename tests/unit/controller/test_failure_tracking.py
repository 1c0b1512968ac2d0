"""Tests of tracking tasks that fail repeatedly or hang."""

import pytest

from flurm.controller.failure_tracker import FailureTracker


def run_failing_task(failures, task="sweeping"):
    with failures.guard(task):
        raise ValueError("dust")


def test_first_failure_is_raised_and_repeat_is_recorded():
    failures = FailureTracker(lambda: 0.0)
    with pytest.raises(ValueError, match="dust"):
        run_failing_task(failures)
    assert failures.current_problems() == {}
    run_failing_task(failures)
    assert failures.current_problems() == {"sweeping": "dust"}


def test_failures_are_tracked_per_task():
    failures = FailureTracker(lambda: 0.0)
    for task in ("sweeping", "cooking"):
        with pytest.raises(ValueError, match="dust"):
            run_failing_task(failures, task)


def test_failure_expires_after_a_minute():
    now_s = [0.0]
    failures = FailureTracker(lambda: now_s[0])
    with pytest.raises(ValueError, match="dust"):
        run_failing_task(failures)
    run_failing_task(failures)
    now_s[0] = 61
    assert failures.current_problems() == {}
    with pytest.raises(ValueError, match="dust"):
        run_failing_task(failures)


def test_explicitly_reported_failure_is_listed_immediately():
    failures = FailureTracker(lambda: 0.0)
    failures.report("sweeping", "no broom")
    assert failures.current_problems() == {"sweeping": "no broom"}


def test_hanging_task_is_listed_until_it_ends():
    now_s = [0.0]
    failures = FailureTracker(lambda: now_s[0])
    with failures.watch_for_stall("checkpoints", "/nfs"):
        assert failures.current_problems() == {}
        now_s[0] = 75.0
        assert failures.current_problems() == {"checkpoints": "no response from /nfs for 75 s"}
    assert failures.current_problems() == {}


def test_slow_task_can_supply_its_own_status():
    now_s = [0.0]
    failures = FailureTracker(lambda: now_s[0])
    with failures.watch_for_stall("accounting", "its database", lambda: "half of it is read"):
        now_s[0] = 75.0
        assert failures.current_problems() == {"accounting": "half of it is read"}
