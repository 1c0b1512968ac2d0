"""The energy that this node's processors and memory draw, by the kernel's RAPL counters. Standard library only.

As in Slurm it is the whole node's, whoever else works there. Only root may read the counters.
"""

from __future__ import annotations

import contextlib
import functools
from pathlib import Path

__all__ = ["Energy"]

POWERCAP = Path("/sys/class/powercap")


class Energy:
    """From now on. A counter goes round within some minutes, and has to be looked at more often."""

    def __init__(self, powercap: Path = POWERCAP) -> None:
        self._drawn_uj = 0
        self._last_uj: dict[Path, int] = {}
        for zone in _zones(powercap):
            with contextlib.suppress(OSError, ValueError):
                if (zone / "name").read_text().startswith(("package", "dram")):  # the others overlap these
                    self._last_uj[zone] = int((zone / "energy_uj").read_text())

    def joules(self) -> int:
        """Look; all that has been drawn so far."""
        for zone, last_uj in self._last_uj.items():
            with contextlib.suppress(OSError, ValueError):
                now_uj, most_uj = (int((zone / name).read_text()) for name in ("energy_uj", "max_energy_range_uj"))
                self._drawn_uj += (now_uj - last_uj) % (most_uj + 1)
                self._last_uj[zone] = now_uj
        return self._drawn_uj // 10**6


@functools.cache
def _zones(powercap: Path) -> list[Path]:
    return list(powercap.glob("intel-rapl:*"))
