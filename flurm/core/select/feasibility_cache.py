"""Cache of job feasibility checks, because thousands of submissions often have the same request."""

from typing import NamedTuple

from immutables import Map

from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.nodes import Partition
from flurm.core.select.free_resources import NodeLayout
from flurm.core.select.placement import Infeasibility, find_infeasibility
from flurm.core.select.request import ResourceRequest

MAX_ENTRIES = 8192
"""A queue of 20,000 jobs has about 5,000 distinct requests."""
MAX_CACHED_CHARS = 2048
"""Longer feature and node lists are not cached, because they would stay in memory after their jobs."""


class _FeasibilityCache(NamedTuple):
    """Cached answers to whether a request can ever run in a partition.

    They stay valid until the nodes, partitions, settings or state machine version change.
    """

    node_order: tuple[str, ...]
    shape_version: int
    daemons_version: int
    machine_version: int
    partitions: Map[str, Partition]
    settings: Settings
    layout: NodeLayout
    results: dict[tuple[str, ResourceRequest], Infeasibility | None]

    def is_valid_for(self, cluster: Cluster) -> bool:
        """Return whether the node configuration, partitions, settings and rules are still the cached ones."""
        return (
            self.node_order is cluster.node_order
            and self.shape_version == cluster.shape_version
            and self.daemons_version == cluster.daemons_version
            and self.machine_version == cluster.machine_version
            and self.partitions is cluster.partitions
            and self.settings is cluster.settings
        )


_current: list[_FeasibilityCache] = []


def cached_infeasibility(cluster: Cluster, request: ResourceRequest, name: str) -> Infeasibility | None:
    """Return why a request can never run in the named partition, or None, using the cache."""
    cache = _cache_for(cluster)
    if (
        sum(map(len, filter(None, (request.features, request.required_nodes, request.excluded_nodes))))
        > MAX_CACHED_CHARS
    ):
        return find_infeasibility(cluster, request, cluster.partitions[name], cache.layout)
    if (name, request) not in cache.results:
        cache.results[name, request] = find_infeasibility(cluster, request, cluster.partitions[name], cache.layout)
    return cache.results[name, request]


def cached_layout(cluster: Cluster) -> NodeLayout:
    """Return a cached node layout for checks on idle nodes. Its usage data may be stale."""
    return _cache_for(cluster).layout


def _cache_for(cluster: Cluster) -> _FeasibilityCache:
    """Return the cache of whether requests can ever run in this state, replacing it if stale or full."""
    cache = next((entry for entry in _current if entry.is_valid_for(cluster)), None)
    if cache is None or len(cache.results) >= MAX_ENTRIES:
        inputs = (
            cluster.node_order,
            cluster.shape_version,
            cluster.daemons_version,
            cluster.machine_version,
            cluster.partitions,
            cluster.settings,
        )
        cache = _FeasibilityCache(*inputs, NodeLayout(cluster) if cache is None else cache.layout, {})
        _current[:] = [cache]
    return cache
