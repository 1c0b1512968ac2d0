"""Polling with a deadline for the API tests."""

from tests.support import waiting

TIMEOUT_S = 100


def wait_until(condition):
    """Poll `condition` and return its first truthy result. Fail after TIMEOUT_S seconds."""
    return waiting.wait_until(condition, TIMEOUT_S)
