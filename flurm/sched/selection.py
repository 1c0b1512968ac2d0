"""Which plugin plans: those of the configuration are asked in their order, then FLURM's own, until one has a plan.

One that has failed several times in a row is only tried now and then, one that has not come back not at all.
"""

from __future__ import annotations

import msgspec

BACKFILL, FIFO = "flurm_sched_backfill", "flurm_sched_fifo"
MOST_FAILURES = 3
TRY_AGAIN_S = 10.0


class _Failing(msgspec.Struct, frozen=True):
    times: int = 0
    why: str = ""
    again_s: float = 0.0


class Selection(msgspec.Struct):
    """The plugins, and how they have done."""

    configured: tuple[str, ...]
    failing: dict[str, _Failing] = {}
    stuck: set[str] = set()

    @property
    def _all(self) -> list[str]:
        return list(dict.fromkeys(self.configured if FIFO in self.configured else (*self.configured, BACKFILL, FIFO)))

    def in_order(self, now_s: float) -> list[str]:
        """Those that are asked now."""
        rested = (name for name in self._all if name == FIFO or self.failing.get(name, _Failing()).again_s <= now_s)
        return [name for name in rested if name not in self.stuck]

    def has_one_to_try(self, now_s: float) -> bool:
        """Whether one that has failed may show that it works again, whatever else has changed."""
        return next(iter(self.in_order(now_s)), None) in self.failing

    def failed(self, name: str, why: str, now_s: float) -> None:
        """It has raised, or was late."""
        times = self.failing.get(name, _Failing()).times + 1
        is_out = times >= MOST_FAILURES or name in self.stuck
        self.failing[name] = _Failing(times, why, now_s + TRY_AGAIN_S if is_out else 0.0)

    def succeeded(self, name: str) -> None:
        """It has answered."""
        self.failing.pop(name, None)

    @property
    def trouble(self) -> str | None:
        """Why a configured plugin does not plan."""
        instead = next((f", falling back to {name}" for name in self._all if name not in self.failing), "")
        out = (name for name in self.configured if self.failing.get(name, _Failing()).again_s)
        return next((f"scheduler {name} is failing{instead}: {self.failing[name].why}" for name in out), None)
