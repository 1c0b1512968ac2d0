"""Orders for steps that wait for their job's prolog, kept until each has a manager to give them to.

Kept are the last word on whether a step is suspended, and that it is to end. Other signals are for programs that run:
one that came before a script could set its trap would end it.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flurm.node import spool
from flurm.node.spec import StepKey

__all__ = ["HeldOrders"]

Order = dict[str, Any]


class HeldOrders:
    """Those of one spool, where they outlast the daemon. The launcher's lock guards them."""

    def __init__(self, spool_dir: Path) -> None:
        self._spool_dir = spool_dir
        self._held: dict[StepKey, dict[str, Order]] = {}

    def expect(self, key: StepKey) -> None:
        """This step waits, perhaps since an earlier daemon."""
        self._held[key] = spool.read_record(self._spool_dir / key.name, spool.ORDERS) or {}

    def hold(self, order: Order, is_meant: Callable[[StepKey], bool]) -> bool:
        """Whether it is kept for any step."""
        matter = _matter_of(order)
        if matter is None:
            return False
        meant = [key for key in self._held if is_meant(key)]
        for key in meant:
            self._held[key][matter] = order
            with contextlib.suppress(OSError):
                spool.write_record(self._spool_dir / key.name, spool.ORDERS, self._held[key])
        return bool(meant)

    def take(self, key: StepKey) -> list[Order]:
        """What was kept for a step that waits no longer."""
        held = self._held.pop(key, {})
        return [held["end"]] if "end" in held else list(held.values())


def _matter_of(order: Order) -> str | None:
    if order["do"] in ("suspend", "resume"):
        return "pause"
    return "end" if order["do"] == "terminate" or order.get("signum") == signal.SIGKILL else None
