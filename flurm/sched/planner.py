"""Successive complete scheduling cycles: the same decisions as `flurm.sched.plan.plan`, with less work."""

from collections.abc import Iterable
from operator import attrgetter

from flurm.core.records.cluster import Cluster
from flurm.sched.cache.cycle_cache import CycleCache, scheduling_config_of
from flurm.sched.plan import Plan, SchedulingCycle

_TABLES = attrgetter(
    "jobs", "nodes", "reservations", "priority_state", "usage", "qos_usage", "pools", "buffers", "avoided_nodes"
)


def scheduling_inputs(cluster: Cluster) -> tuple[object, ...]:
    """Return all parts of the cluster state that a scheduling cycle reads."""
    return *_TABLES(cluster), *scheduling_config_of(cluster)


class Planner:
    """Runner of scheduling cycles that share a cache of the nodes and active jobs. Not thread-safe."""

    def __init__(self) -> None:
        """Start with no cache."""
        self._cache: CycleCache | None = None

    def plan(self, cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
        """Run a scheduling cycle like `flurm.sched.plan.plan`."""
        cache, self._cache = self._cache, None  # A failure must not leave a half-updated cache.
        if cache is None or now_s < cache.now_s:
            cache = CycleCache(cluster, now_s)
        else:
            cache.advance(cluster, now_s)
        cycle = SchedulingCycle(cache, depth)
        cycle.schedule(order)
        self._cache = cache
        return cycle.result()
