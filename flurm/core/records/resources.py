"""Amounts of CPUs, memory and named countable resources.

Amounts can be summed over nodes, jobs and users, multiplied, and compared with limits. Specific cores are tracked
separately, in `NodeShare.cores`.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from operator import add, sub

from flurm.core.records.record import Record


class Resources(Record, frozen=True):
    """An amount of CPUs, memory and licenses. Subtraction may give negative values."""

    cpus: int = 0
    memory_mib: int = 0
    counts: tuple[tuple[str, int], ...] = ()
    """(license name, count) pairs sorted by name, without zero counts."""

    @classmethod
    def from_counts(cls, counts: Mapping[str, int]) -> Resources:
        """Create an amount that consists only of these named counts."""
        return cls(counts=tuple(sorted((name, count) for name, count in counts.items() if count)))

    def __add__(self, other: Resources) -> Resources:
        """Return the sum of the CPUs, the memory and each license count."""
        return self._combine(add, other)

    def __sub__(self, other: Resources) -> Resources:
        """Return the difference in CPUs, memory and each license count, which may be negative."""
        return self._combine(sub, other)

    def __mul__(self, times: int) -> Resources:
        """Return the CPUs, the memory and each license count multiplied by `times`."""
        counts = self.counts and tuple((name, count * times) for name, count in self.counts if times)
        return Resources(self.cpus * times, self.memory_mib * times, counts)

    def fits(self, room: Resources) -> bool:
        """Return whether the CPUs, the memory and each license count are all within `room`."""
        return (
            self.cpus <= room.cpus
            and self.memory_mib <= room.memory_mib
            and (not self.counts or all(count <= room.count(name) for name, count in self.counts))
        )

    def count(self, name: str) -> int:
        """Return the count of a named resource, or 0 if it is absent."""
        index = bisect_left(self.counts, (name,))
        return self.counts[index][1] if index < len(self.counts) and self.counts[index][0] == name else 0

    def _combine(self, operation: Callable[[int, int], int], other: Resources) -> Resources:
        """Apply a binary operation to each component of two amounts."""
        cpus, memory_mib = operation(self.cpus, other.cpus), operation(self.memory_mib, other.memory_mib)
        if not other.counts:
            return Resources(cpus, memory_mib, self.counts)
        counts = dict(self.counts)
        counts.update({name: operation(counts.get(name, 0), count) for name, count in other.counts})
        return Resources(cpus, memory_mib, Resources.from_counts(counts).counts)


NO_RESOURCES = Resources()
