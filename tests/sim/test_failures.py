"""What counts as work that fails time and again."""

import pytest

from actors.failures import Failures


def failing(failures, work="sweeping"):
    with failures.of(work):
        raise ValueError("dust")


def test_the_first_failure_is_passed_on_and_the_next_is_told():
    failures = Failures(lambda: 0.0)
    with pytest.raises(ValueError, match="dust"):
        failing(failures)
    assert failures.lasting() == {}
    failing(failures)
    assert failures.lasting() == {"sweeping": "dust"}


def test_other_work_is_not_blamed_for_it():
    failures = Failures(lambda: 0.0)
    for work in ("sweeping", "cooking"):
        with pytest.raises(ValueError, match="dust"):
            failing(failures, work)


def test_what_has_not_failed_for_a_minute_is_forgotten():
    now_s = [0.0]
    failures = Failures(lambda: now_s[0])
    with pytest.raises(ValueError, match="dust"):
        failing(failures)
    failing(failures)
    now_s[0] = 61
    assert failures.lasting() == {}
    with pytest.raises(ValueError, match="dust"):
        failing(failures)


def test_what_costs_no_process_is_told_at_once():
    failures = Failures(lambda: 0.0)
    failures.tell("sweeping", "no broom")
    assert failures.lasting() == {"sweeping": "no broom"}


def test_work_that_hangs_is_told_for_as_long_as_it_does():
    now_s = [0.0]
    failures = Failures(lambda: now_s[0])
    with failures.watching("checkpoints", "/nfs"):
        assert failures.lasting() == {}
        now_s[0] = 75.0
        assert failures.lasting() == {"checkpoints": "no response from /nfs for 75 s"}
    assert failures.lasting() == {}


def test_work_that_is_known_to_take_long_says_why():
    now_s = [0.0]
    failures = Failures(lambda: now_s[0])
    with failures.watching("accounting", "its database", lambda: "half of it is read"):
        now_s[0] = 75.0
        assert failures.lasting() == {"accounting": "half of it is read"}
