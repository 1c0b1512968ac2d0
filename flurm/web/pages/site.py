"""What the visitors of one HTTP server share."""

from __future__ import annotations

import anyio

from actors.environment import ControllerSystem
from flurm.web.pages.foresight import Foresight
from flurm.web.pages.meter import Meter
from flurm.web.pages.probes import Probes
from flurm.web.pages.queue import Kinds

__all__ = ["Site"]

DRAWN_AT_ONCE = 1
"""Pages are made by the interpreter that runs the cluster: more threads would make none sooner, and take more of it."""


class Site:
    """Of a running system; `shown_to` is the uid that all visitors count as, where nobody logs in."""

    def __init__(self, system: ControllerSystem, shown_to: int | None = None) -> None:
        self.system = system
        self.shown_to = shown_to
        self.drawers = anyio.CapacityLimiter(DRAWN_AT_ONCE)
        self.streams = 0
        self.kinds = Kinds()
        self.probes = Probes(system.env)
        self.meter = Meter(system.env, self.probes)
        self.foresight = Foresight(system.env)
