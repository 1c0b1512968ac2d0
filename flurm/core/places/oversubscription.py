"""Cores that several jobs may use at once (slurm.conf(5), OverSubscribe=FORCE:n and YES:n).

Jobs that share their cores share them with all that do. So many of one partition may be on a core, and those of other
partitions beside them; a core whose job shares with nobody is closed to all. Under FORCE nobody can opt out: a job
that asks for whole nodes gets all their devices and cores, and has the cores in common like any other.
"""

from __future__ import annotations

from collections.abc import Iterable

from flurm.core.places.wanted import Wanted
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Partition

__all__ = ["Shared", "most_on_a_core"]

WHOLE_NODES, MAY_SHARE = 0, 1
"""Of `JobSpec.exclusive`."""


def most_on_a_core(wanted: Wanted, partition: Partition) -> int:
    """With how many jobs of the partition, itself among them, the job has its cores in common at most; 1: with none."""
    word = partition.over_subscribe.upper()
    return partition.max_share if word == "FORCE" or (word == "YES" and wanted.exclusive == MAY_SHARE) else 1


class Shared:
    """The cores in use by jobs that share them: for a node and a partition, masks of those that at least one job uses,
    at least two, and so on."""

    __slots__ = ("_levels",)

    def __init__(self, allocations: Iterable[Allocation] = (), only_node: int | None = None) -> None:
        self._levels: dict[int, dict[str, list[int]]] = {}
        for allocation in allocations:
            for share in allocation.shares if allocation.shared_in is not None else ():
                if only_node in (None, share.node):
                    self.add(share.node, allocation.shared_in or "", share.cores)

    def __bool__(self) -> bool:
        return bool(self._levels)

    def copy(self) -> Shared:
        """An independent copy."""
        twin = Shared()
        for node, partitions in self._levels.items():
            twin._levels[node] = {name: levels[:] for name, levels in partitions.items()}
        return twin

    @property
    def nodes(self) -> Iterable[int]:
        """Indexes of the nodes with such cores."""
        return self._levels

    def add(self, node: int, partition: str, cores: int) -> None:
        """One more job uses these cores."""
        levels = self._levels.setdefault(node, {}).setdefault(partition, [])
        for number, level in enumerate(levels):
            levels[number], cores = level | cores, level & cores
            if not cores:
                return
        levels.append(cores)

    def remove(self, node: int, partition: str, cores: int) -> int:
        """One job uses them no longer; gives those that nobody uses now."""
        partitions = self._levels.get(node, {})
        levels = partitions.get(partition, [])
        left = cores
        for number in reversed(range(len(levels))):
            levels[number], left = levels[number] & ~left, left & ~levels[number]
        while levels and not levels[-1]:
            levels.pop()
        if not levels:
            partitions.pop(partition, None)
        used = self.used(node)
        if not partitions:
            self._levels.pop(node, None)
        return cores & ~used

    def close(self, node: int, cores: int) -> None:
        """A job takes them that shares with nobody, once those are gone that use them now."""
        for levels in self._levels.get(node, {}).values():
            levels[:] = [level & ~cores for level in levels]

    def used_in(self, node: int, partition: str) -> int:
        """The cores that any such job of the partition uses."""
        levels = self._levels.get(node, {}).get(partition)
        return levels[0] if levels else 0

    def used(self, node: int) -> int:
        """The cores that any such job uses."""
        mask = 0
        for levels in self._levels.get(node, {}).values():
            mask |= levels[0] if levels else 0
        return mask

    def open_to(self, node: int, partition: str, most: int) -> int:
        """Those where there is room for one more job of the partition, which lets so many on a core."""
        levels = self._levels.get(node, {}).get(partition, [])
        return self.used(node) & ~(levels[most - 1] if len(levels) >= most else 0)
