"""Energy consumed by this node's processors and memory, from the kernel's RAPL counters.

As in Slurm, the value covers the whole node, including other jobs. Only root can read the counters.
"""

import contextlib
import functools
from pathlib import Path

POWERCAP = Path("/sys/class/powercap")


class EnergyMeter:
    """A meter of the node's energy consumption since the meter was created.

    A RAPL counter wraps around within minutes, so it must be read more often than that.
    """

    def __init__(self, powercap: Path = POWERCAP) -> None:
        """Take the baseline readings of the RAPL package and DRAM counters in sysfs at `powercap`."""
        self._consumed_uj = 0
        self._last_uj: dict[Path, int] = {}
        for zone in _rapl_zones(powercap):
            with contextlib.suppress(OSError, ValueError):
                if (zone / "name").read_text().startswith(("package", "dram")):  # Other zones overlap these.
                    self._last_uj[zone] = int((zone / "energy_uj").read_text())

    def read_joules(self) -> int:
        """Read the RAPL counters and return the node's energy use since the meter was created."""
        for zone, last_uj in self._last_uj.items():
            with contextlib.suppress(OSError, ValueError):
                now_uj, max_uj = (int((zone / name).read_text()) for name in ("energy_uj", "max_energy_range_uj"))
                self._consumed_uj += (now_uj - last_uj) % (max_uj + 1)
                self._last_uj[zone] = now_uj
        return self._consumed_uj // 10**6


@functools.cache
def _rapl_zones(powercap: Path) -> list[Path]:
    """Return the sysfs directories of the RAPL energy counters under `powercap`."""
    return list(powercap.glob("intel-rapl:*"))
