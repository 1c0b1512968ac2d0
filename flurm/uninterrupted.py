"""Work that does more harm half done than done: Ctrl-C, SIGTERM and a lost terminal wait for its end."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Iterator, Sequence

_ENDS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP


@contextlib.contextmanager
def uninterrupted() -> Iterator[Sequence[int]]:
    """The first of these signals takes effect after the block, a second one at once: the work may hang.

    A block that fails has its error told instead. Other threads than the main one get no signals, and just do the work.
    It gives the signals that have come so far, for work that has places where it can stop.
    """
    is_main = threading.current_thread() is threading.main_thread()
    before = {each: how for each in _ENDS if is_main and (how := signal.getsignal(each)) not in (None, signal.SIG_IGN)}
    came: list[int] = []

    def as_before() -> None:
        for number, handler in before.items():
            signal.signal(number, handler)

    def put_off(number: int, _: object) -> None:
        came.append(number)
        as_before()

    for number in before:
        signal.signal(number, put_off)
    try:
        yield came
    finally:
        as_before()
    if came:
        signal.raise_signal(came[0])
