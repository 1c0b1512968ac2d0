"""Work that goes on failing though its process was restarted.

Most faults are gone once a supervisor has started the process anew. One whose cause lies in the cluster's state or in
its configuration is not, and the process of the next controller in charge would die of it as well, until none is left.
So such work ends its process once; when it fails again soon, it costs only itself. The log and `flurm status` say so.

Work that hangs fails never. What may do so is watched, and stands in `flurm status` too while it lasts.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

import msgspec
import structlog

from flurm.os_errors import in_words

SOON_S = 60.0
HANGS_S = 60.0

Excuse = Callable[[], str | None]
"""Why some work takes long, where that is known."""

log = structlog.get_logger(__name__)


class Failures:
    """What has failed in the last minute, by the name of the work; for all processes, which it outlives."""

    def __init__(self, monotonic_s: Callable[[], float]) -> None:
        self._now_s = monotonic_s
        self._failed: dict[str, tuple[float, str]] = {}
        self._lasting: set[str] = set()
        self._watched: dict[str, tuple[float, str, Excuse]] = {}

    def of(self, work: str) -> _Work:
        """Do some of this `work`, of which there are few kinds. What it raises is passed on, unless it failed a moment
        ago."""
        return _Work(self, work)

    def is_left_out(self, work: str, error: Exception) -> bool:
        """Note that some work has failed; whether it did so a moment ago as well."""
        again = work in self._recent()
        self._failed[work] = self._now_s(), in_words(error)
        if not again:
            self._lasting.discard(work)
            return False
        self._lasting.add(work)
        log.exception("internal task failed repeatedly; skipping it", work=work)
        return True

    def tell(self, work: str, why: str) -> None:
        """Have it known that some work has failed which costs no process."""
        self._failed[work] = self._now_s(), why
        self._lasting.add(work)

    @contextlib.contextmanager
    def watching(self, work: str, awaited: str, excuse: Excuse = lambda: None) -> Iterator[None]:
        """Do the one piece of this `work` that is done at a time, which may wait for ever for what is `awaited`."""
        self._watched[work] = self._now_s(), awaited, excuse
        try:
            yield
        finally:
            self._watched.pop(work, None)

    def lasting(self) -> dict[str, str]:
        """What is left out or hangs at the moment, and why."""
        return {work: why for work, why in self._recent().items() if work in self._lasting} | self.hanging()

    def hanging(self) -> dict[str, str]:
        """What hangs at the moment, and for how long."""
        found = {}
        for work, (since_s, awaited, excuse) in self._watched.copy().items():
            if (waited_s := self._now_s() - since_s) >= HANGS_S:
                found[work] = excuse() or f"no response from {awaited} for {waited_s:.0f} s"
        return found

    def _recent(self) -> dict[str, str]:
        since_s = self._now_s() - SOON_S
        return {work: why for work, (failed_s, why) in self._failed.copy().items() if failed_s > since_s}


class _Work(msgspec.Struct):
    failures: Failures
    name: str

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, Exception) and self.failures.is_left_out(self.name, error)
