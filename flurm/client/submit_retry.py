"""Retries of submissions that a busy controller has rejected, as in Slurm's commands."""

import random
import time
from collections.abc import Callable

from flurm.client.errors import RpcError
from flurm.util.backoff import next_delay_s
from flurm.util.deferred_imports import load_deferred_modules

TIMEOUT_S = 120.0
INITIAL_DELAY_S, MAX_DELAY_S = 0.5, 10.0
RETRY_MESSAGE = "Slurm temporarily unable to accept job, sleeping and retrying"


def retry_while_busy[T](
    submit: Callable[[], T],
    log: Callable[[str], object],
    timeout_s: float = TIMEOUT_S,
    sleep: Callable[[float], object] | None = None,
) -> T:
    """Return the result of `submit`, retrying with exponential backoff while the controller is busy.

    Sleeps for at most `timeout_s` in total. Raises RpcError.
    """
    delay_s = INITIAL_DELAY_S
    while True:
        try:
            return submit()
        except RpcError as error:
            # An error with a message is final: it names a limit, or warns that the job may already exist.
            if not error.is_busy or error.message or timeout_s <= 0:
                raise
        if delay_s == INITIAL_DELAY_S:
            log(RETRY_MESSAGE)
            load_deferred_modules()
        # jitter spreads out a burst of retries
        sleep_s = min(timeout_s, delay_s * random.uniform(0.5, 1))  # noqa: S311
        (sleep or time.sleep)(sleep_s)
        timeout_s, delay_s = timeout_s - sleep_s, next_delay_s(delay_s, INITIAL_DELAY_S, MAX_DELAY_S)
