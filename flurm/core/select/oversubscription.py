"""Cores that several jobs may use at once (slurm.conf(5), OverSubscribe=FORCE:n and YES:n).

All jobs that allow sharing can share with each other. Up to n jobs of each partition may use a core. A core used by a
non-sharing job is unavailable to all. Under FORCE no job can opt out: a whole-node job gets all cores and GRES, but
still shares the cores.
"""

from collections.abc import Iterable

from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Partition
from flurm.core.select.request import ResourceRequest

WHOLE_NODES, MAY_SHARE = 0, 1
"""Values of `JobSpec.exclusive`."""


def max_jobs_per_core(request: ResourceRequest, partition: Partition) -> int:
    """Return how many of the partition's jobs, including this one, may share a core; 1 means no sharing."""
    mode = "NO" if partition.exclusive_topo else partition.over_subscribe.upper()
    return partition.max_share if mode == "FORCE" or (mode == "YES" and request.exclusive == MAY_SHARE) else 1


class SharedCores:
    """Use counts of oversubscribed cores.

    For each node and partition it stores masks of the cores used by at least one job, at least two, and so on.
    """

    __slots__ = ("_levels",)

    def __init__(self, allocations: Iterable[Allocation] = (), only_node: int | None = None) -> None:
        """Count the cores of the allocations that allow oversubscription, on all nodes or `only_node`."""
        self._levels: dict[int, dict[str, list[int]]] = {}
        for allocation in allocations:
            for share in allocation.shares if allocation.shared_in is not None else ():
                if only_node in (None, share.node):
                    self.add(share.node, allocation.shared_in or "", share.cores)

    def __bool__(self) -> bool:
        """Return whether any node has a job that allows oversubscription of its cores."""
        return bool(self._levels)

    def copy(self) -> SharedCores:
        """Return an independent copy."""
        clone = SharedCores()
        for node, partitions in self._levels.items():
            clone._levels[node] = {name: levels[:] for name, levels in partitions.items()}
        return clone

    @property
    def nodes(self) -> Iterable[int]:
        """The indexes of the nodes that have shared cores."""
        return self._levels

    def add(self, node: int, partition: str, cores: int) -> None:
        """Record that one more job uses these cores."""
        levels = self._levels.setdefault(node, {}).setdefault(partition, [])
        for number, level in enumerate(levels):
            levels[number], cores = level | cores, level & cores
            if not cores:
                return
        levels.append(cores)

    def remove(self, node: int, partition: str, cores: int) -> int:
        """Record that one job has released these cores, and return those that are now unused."""
        partitions = self._levels.get(node, {})
        levels = partitions.get(partition, [])
        remaining = cores
        for number in reversed(range(len(levels))):
            levels[number], remaining = levels[number] & ~remaining, remaining & ~levels[number]
        while levels and not levels[-1]:
            levels.pop()
        if not levels:
            partitions.pop(partition, None)
        used = self.used(node)
        if not partitions:
            self._levels.pop(node, None)
        return cores & ~used

    def clear(self, node: int) -> None:
        """Forget all uses of a node's cores."""
        self._levels.pop(node, None)

    def block(self, node: int, cores: int) -> None:
        """Stop offering these cores for sharing, because an exclusive job will take them."""
        for levels in self._levels.get(node, {}).values():
            levels[:] = [level & ~cores for level in levels]

    def used_in(self, node: int, partition: str) -> int:
        """Return the mask of a node's cores used by sharing jobs of one partition."""
        levels = self._levels.get(node, {}).get(partition)
        return levels[0] if levels else 0

    def used(self, node: int) -> int:
        """Return the mask of a node's cores used by any sharing job."""
        mask = 0
        for levels in self._levels.get(node, {}).values():
            mask |= levels[0] if levels else 0
        return mask

    def available_to(self, node: int, partition: str, jobs_per_core: int) -> int:
        """Return the mask of shared cores that can take one more job of the partition."""
        levels = self._levels.get(node, {}).get(partition, [])
        return self.used(node) & ~(levels[jobs_per_core - 1] if len(levels) >= jobs_per_core else 0)
