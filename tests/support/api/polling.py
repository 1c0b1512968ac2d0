"""Polling with a deadline for the API tests."""

import time

TIMEOUT_S = 100


def wait_until(condition):
    """Poll `condition` and return its first truthy result. Fail after TIMEOUT_S seconds."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline_s, "timed out waiting for the condition"
        time.sleep(0.03)
    return result
