"""Tracking of internal tasks that keep failing after a restart, or that hang.

A supervisor restart clears most faults. A fault caused by the cluster state or configuration would instead crash each
new leader in turn, until no controller is left. A task may therefore crash its process only once. If it fails again
soon, it is skipped, and the log and `flurm status` report it.

A hung task never fails, so tasks that can hang are timed and also appear in `flurm status` while they are stalled.
"""

import contextlib
from collections import defaultdict
from collections.abc import Callable, Iterator

import msgspec
import structlog

from flurm.controller.ha.step_down import FailureStreak
from flurm.util.os_errors import describe_error

REPEAT_WINDOW_S = 60.0
STALL_THRESHOLD_S = 60.0

StallExplainer = Callable[[], str | None]
"""Returns the reason why a task is slow, if it is known."""

log = structlog.get_logger(__name__)


class FailureTracker:
    """A record of the daemon's internal tasks that have stalled or recently failed.

    It is shared by all actors and kept across their restarts.
    """

    def __init__(self, monotonic_s: Callable[[], float]) -> None:
        """Start with no failed or stalled tasks. `monotonic_s` is the clock that times them."""
        self._now_s = monotonic_s
        self._failed: dict[str, tuple[float, str]] = {}
        self._persistent: set[str] = set()
        self._watched: dict[str, tuple[float, str, StallExplainer]] = {}
        self.streaks: defaultdict[type, FailureStreak] = defaultdict(FailureStreak)
        """The consecutive failures of each kind of message in `Worker.essential`."""

    def guard(self, task: str) -> _TaskGuard:
        """Return a context manager that propagates a task's first exception but suppresses prompt repeats.

        `task` must be one of a small set of names.
        """
        return _TaskGuard(self, task)

    def record_exception(self, task: str, error: Exception) -> bool:
        """Record a task's exception. Return True, and log it, if the task also failed in the last minute."""
        is_repeat = task in self._recent_failures()
        self._failed[task] = self._now_s(), describe_error(error)
        if not is_repeat:
            self._persistent.discard(task)
            return False
        self._persistent.add(task)
        log.exception("internal task failed repeatedly; skipping it", work=task)
        return True

    def report(self, task: str, reason: str) -> None:
        """Report a task as failing in the health status, without crashing any process."""
        self._failed[task] = self._now_s(), reason
        self._persistent.add(task)

    @contextlib.contextmanager
    def watch_for_stall(self, task: str, awaited: str, explain: StallExplainer = lambda: None) -> Iterator[None]:
        """Report a task as stalled while the `with` block runs for too long.

        `awaited` names the resource that it may block on. Only one block per task may run at a time.
        """
        self._watched[task] = self._now_s(), awaited, explain
        try:
            yield
        finally:
            self._watched.pop(task, None)

    def record_progress(self, task: str) -> None:
        """Restart the stall timer of a task, from inside its `watch_for_stall` block."""
        _, awaited, explain = self._watched[task]
        self._watched[task] = self._now_s(), awaited, explain

    def current_problems(self) -> dict[str, str]:
        """Return the reason for each task that is currently failing persistently or stalled."""
        return {
            task: reason for task, reason in self._recent_failures().items() if task in self._persistent
        } | self.stalled_tasks()

    def stalled_tasks(self) -> dict[str, str]:
        """Return a description of each watched task that has exceeded STALL_THRESHOLD_S."""
        stalled = {}
        for task, (since_s, awaited, explain) in self._watched.copy().items():
            if (waited_s := self._now_s() - since_s) >= STALL_THRESHOLD_S:
                stalled[task] = explain() or f"no response from {awaited} for {waited_s:.0f} s"
        return stalled

    def _recent_failures(self) -> dict[str, str]:
        """Return the reason for each task that failed within REPEAT_WINDOW_S."""
        since_s = self._now_s() - REPEAT_WINDOW_S
        return {task: reason for task, (failed_s, reason) in self._failed.copy().items() if failed_s > since_s}


class _TaskGuard(msgspec.Struct):
    """A context manager that suppresses an exception if the same task failed recently."""

    failures: FailureTracker
    name: str

    def __enter__(self) -> None:
        """Do nothing. The guard acts only when the block raises."""

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        """Record an exception from the block, and suppress it if the same task also failed recently."""
        return isinstance(error, Exception) and self.failures.record_exception(self.name, error)
