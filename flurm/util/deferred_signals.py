"""Deferral of Ctrl-C, SIGTERM and SIGHUP during work that must not be left half done."""

import contextlib
import signal
import threading
from collections.abc import Iterator, Sequence

_TERMINATION_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP


@contextlib.contextmanager
def defer_signals() -> Iterator[Sequence[int]]:
    """Delay the first SIGINT, SIGTERM or SIGHUP until the block ends.

    A second signal takes effect immediately, in case the work hangs. If the block raises, its exception propagates
    instead of the signal. Outside the main thread this has no effect.

    Yields the signals received so far, so that the work can stop early at a safe point.
    """
    is_main = threading.current_thread() is threading.main_thread()
    old_handlers = {
        sig: old_handler
        for sig in _TERMINATION_SIGNALS
        if is_main and (old_handler := signal.getsignal(sig)) not in (None, signal.SIG_IGN)
    }
    received: list[int] = []

    def restore_handlers() -> None:
        """Reinstall the SIGINT, SIGTERM and SIGHUP handlers that were in place before the deferral."""
        for signum, handler in old_handlers.items():
            signal.signal(signum, handler)

    def defer(signum: int, _: object) -> None:
        """Record a signal, and restore the handlers so that the next one takes effect immediately."""
        received.append(signum)
        restore_handlers()

    for signum in old_handlers:
        signal.signal(signum, defer)
    try:
        yield received
    finally:
        restore_handlers()
    if received:
        signal.raise_signal(received[0])
