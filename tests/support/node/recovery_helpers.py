"""Helpers that `integration/node/test_recovery.py` shares with other test modules."""

import os

from flurm.node.event_loop import wait_readable
from tests.support.node.harness import TIMEOUT_S


def wait_for_exit(pidfd: int) -> bool:
    """Return whether the process exits before the timeout, and close `pidfd`."""
    try:
        return bool(wait_readable([pidfd], TIMEOUT_S))
    finally:
        os.close(pidfd)
