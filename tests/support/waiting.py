"""Waiting for a condition that another thread or process brings about."""

import time
from collections.abc import Callable
from typing import Any

MIN_INTERVAL_S, MAX_INTERVAL_S = 0.001, 0.01


def wait_until(condition: Callable[[], Any], timeout_s: float = 20.0) -> Any:
    """Poll `condition` until it returns a truthy value, and return that value. Fail after `timeout_s` seconds."""
    deadline_s, interval_s = time.monotonic() + timeout_s, MIN_INTERVAL_S
    while not (result := condition()):
        assert time.monotonic() < deadline_s, f"the condition is still false after {timeout_s:g} s"
        time.sleep(interval_s)
        interval_s = min(2 * interval_s, MAX_INTERVAL_S)
    return result
