"""An amount of what nodes and clusters have and jobs use: CPUs, memory, and whatever is counted by name.

Which cores of a node are meant is another question (`NodeShare.cores`); an amount can be added up over nodes, jobs and
users, compared with a limit, and taken as often as there are nodes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping
from operator import add, sub

from flurm.core.records.record import Record

__all__ = ["NOTHING", "Resources"]


class Resources(Record, frozen=True):
    """An amount; what is taken away may make it less than nothing."""

    cpus: int = 0
    memory_mib: int = 0
    counts: tuple[tuple[str, int], ...] = ()
    """Licenses by name, in its order; none with a count of 0."""

    @classmethod
    def counted(cls, counts: Mapping[str, int]) -> Resources:
        """So many of each name."""
        return cls(counts=tuple(sorted((name, count) for name, count in counts.items() if count)))

    def __add__(self, other: Resources) -> Resources:
        return self._with(add, other)

    def __sub__(self, other: Resources) -> Resources:
        return self._with(sub, other)

    def __mul__(self, times: int) -> Resources:
        counts = self.counts and tuple((name, count * times) for name, count in self.counts if times)
        return Resources(self.cpus * times, self.memory_mib * times, counts)

    def fits(self, room: Resources) -> bool:
        """Whether there is room for all of it."""
        return (
            self.cpus <= room.cpus
            and self.memory_mib <= room.memory_mib
            and (not self.counts or all(count <= room.count(name) for name, count in self.counts))
        )

    def count(self, name: str) -> int:
        """How many there are of a name."""
        at = bisect_left(self.counts, (name,))
        return self.counts[at][1] if at < len(self.counts) and self.counts[at][0] == name else 0

    def _with(self, do: Callable[[int, int], int], other: Resources) -> Resources:
        cpus, memory_mib = do(self.cpus, other.cpus), do(self.memory_mib, other.memory_mib)
        if not other.counts:
            return Resources(cpus, memory_mib, self.counts)
        own = dict(self.counts)
        own.update({name: do(own.get(name, 0), count) for name, count in other.counts})
        return Resources(cpus, memory_mib, Resources.counted(own).counts)


NOTHING = Resources()
