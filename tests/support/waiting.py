"""Waiting for a condition that another thread or process brings about.

A check that starts a program can cost more CPU time than the work that it waits for, so long waits check less often.
"""

import time
from collections.abc import Callable
from typing import Any

MIN_INTERVAL_S, MAX_PAUSE_S = 0.001, 1.0


def poll(
    check: Callable[[], Any], timeout_s: float, interval_s: float = 0.01, until: Callable[[Any], Any] = bool
) -> Any:
    """Call `check` until its result satisfies `until` or `timeout_s` seconds pass, and return its last result.

    A cheap check runs every `interval_s`. An expensive one is followed by a pause of up to three times its duration,
    but at most a fifth of the time waited so far.
    """
    start_s = check_start_s = time.monotonic()
    while not until(result := check()):
        now_s = time.monotonic()
        if (waited_s := now_s - start_s) > timeout_s:
            break
        backoff_s = min(3 * (now_s - check_start_s), waited_s / 5, MAX_PAUSE_S)
        time.sleep(max(MIN_INTERVAL_S, min(waited_s, interval_s), backoff_s))
        check_start_s = time.monotonic()
    return result


def wait_until(condition: Callable[[], Any], timeout_s: float = 20.0) -> Any:
    """Poll `condition` until it returns a truthy value, and return that value. Fail after `timeout_s` seconds."""
    result = poll(condition, timeout_s)
    assert result, f"the condition is still false after {timeout_s:g} s"
    return result


def until_loop(condition: str) -> str:
    """Return a bash loop that repeats a command until it succeeds, with pauses that grow from 50 to 500 ms."""
    return f"_polls=0; until {condition}; do sleep $((_polls < 30 ? 50 + 15 * _polls++ : 500))e-3; done"
