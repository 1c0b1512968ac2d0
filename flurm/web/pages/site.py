"""What the visitors of one HTTP server share."""

from __future__ import annotations

from collections import Counter

from actors.environment import ControllerSystem
from flurm.web.pages.drawer import Drawer
from flurm.web.pages.foresight import Foresight
from flurm.web.pages.kinds import Kinds
from flurm.web.pages.meter import Meter
from flurm.web.pages.probes import Probes

__all__ = ["Site"]


class Site:
    """Of a running system; `shown_to` is the uid that all visitors count as, where nobody logs in."""

    def __init__(self, system: ControllerSystem, shown_to: int | None = None) -> None:
        self.system = system
        self.shown_to = shown_to
        self.drawer = Drawer()
        self.streams = Counter[int]()
        """The number of open event streams by uid."""
        self.kinds = Kinds()
        self.probes = Probes(system.env)
        self.meter = Meter(system.env, self.probes)
        self.foresight = Foresight(system.env)
