"""A submission that a busy controller has turned away is made again, as Slurm's own commands do it."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import TypeVar

from flurm.client.errors import Refused

__all__ = ["PATIENCE_S", "insisting"]

PATIENCE_S = 120.0
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.5, 10.0
RETRYING = "Slurm temporarily unable to accept job, sleeping and retrying"

_T = TypeVar("_T")


def insisting(
    submit: Callable[[], _T],
    say: Callable[[str], object],
    patience_s: float = PATIENCE_S,
    pause: Callable[[float], object] | None = None,
) -> _T:
    """What `submit` gives once it is let in, within `patience_s` of pauses. Raises Refused.

    A refusal in words is final: it names a limit, or says that the job may be there.
    """
    pause_s = FIRST_PAUSE_S
    while True:
        try:
            return submit()
        except Refused as error:
            if not error.is_busy or error.message or patience_s <= 0:
                raise
        if pause_s == FIRST_PAUSE_S:
            say(RETRYING)
        this_s = min(patience_s, pause_s * random.uniform(0.5, 1))  # noqa: S311 a burst is not to come back as one
        (pause or time.sleep)(this_s)
        patience_s, pause_s = patience_s - this_s, min(2 * pause_s, LONGEST_PAUSE_S)
