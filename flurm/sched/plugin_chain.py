"""The scheduler plugin chain: configured plugins, then built-in ones, until one returns a plan.

A plugin that fails repeatedly is retried only at intervals. One that has not returned is skipped.
"""

import msgspec

BACKFILL, FIFO = "flurm_sched_backfill", "flurm_sched_fifo"
MAX_FAILURES = 3
RETRY_DELAY_S = 10.0


class _FailureRecord(msgspec.Struct, frozen=True):
    """A scheduler plugin's number of consecutive failures, last error and next retry time."""

    count: int = 0
    reason: str = ""
    retry_s: float = 0.0


class PluginChain(msgspec.Struct):
    """The configured scheduler plugins and their failure state."""

    configured: tuple[str, ...]
    failing: dict[str, _FailureRecord] = {}
    stuck: set[str] = set()

    @property
    def _chain(self) -> list[str]:
        """The configured scheduler plugins, followed by the built-in fallbacks unless FIFO is configured."""
        return list(dict.fromkeys(self.configured if FIFO in self.configured else (*self.configured, BACKFILL, FIFO)))

    def available(self, now_s: float) -> list[str]:
        """Return the scheduler plugins to try now, in order, without those that hang or await a retry."""
        due = (
            name for name in self._chain if name == FIFO or self.failing.get(name, _FailureRecord()).retry_s <= now_s
        )
        return [name for name in due if name not in self.stuck]

    def is_retry_due(self, now_s: float) -> bool:
        """Return whether the first available scheduler plugin has failed before and should be retried."""
        return next(iter(self.available(now_s)), None) in self.failing

    def record_failure(self, name: str, reason: str, now_s: float) -> None:
        """Record that a scheduler plugin raised or timed out; delay its retry if it hangs or keeps failing."""
        count = self.failing.get(name, _FailureRecord()).count + 1
        is_suspended = count >= MAX_FAILURES or name in self.stuck
        self.failing[name] = _FailureRecord(count, reason, now_s + RETRY_DELAY_S if is_suspended else 0.0)

    def record_success(self, name: str) -> None:
        """Clear a scheduler plugin's failure record."""
        self.failing.pop(name, None)

    @property
    def failure_message(self) -> str | None:
        """A description of why a configured scheduler plugin is not being used, or None."""
        fallback = next((f", falling back to {name}" for name in self._chain if name not in self.failing), "")
        suspended = (name for name in self.configured if self.failing.get(name, _FailureRecord()).retry_s)
        return next((f"scheduler {name} is failing{fallback}: {self.failing[name].reason}" for name in suspended), None)
