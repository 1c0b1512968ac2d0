"""Detection of changes to jobs, nodes or partitions since a client's `last_update` time.

The cluster's own change time is not enough. It is the time of the request that caused the change, so a listing may be
served after that time but before the commit, and its client would miss the change. It also comes from the leader's
clock, which may lag behind this host's. A listing is therefore also stale if it may have been built from other tables
than the current ones.
"""

import threading
import weakref
from collections.abc import Callable

from flurm.core.records.cluster import Cluster

TrackedTables = tuple[int, tuple[object, ...]]
"""The cluster's time of the last change, and the tables that a listing is built from."""


def job_tables(cluster: Cluster) -> TrackedTables:
    """Return when jobs last changed, and the state tables that job and step info is built from."""
    return cluster.jobs_changed_s, (cluster.jobs, cluster.steps, cluster.partitions)


def node_tables(cluster: Cluster) -> TrackedTables:
    """Return when nodes last changed, and the state tables that node info is built from."""
    return cluster.nodes_changed_s, (cluster.nodes,)


def partition_tables(cluster: Cluster) -> TrackedTables:
    """Return when partitions last changed, and the state tables that partition info is built from."""
    return cluster.partitions_changed_s, (cluster.partitions,)


class ChangeTracker:
    """A tracker of when job, node or partition info last changed, to check a client's `last_update`.

    It is thread-safe and holds only weak references to the cluster state.
    """

    def __init__(self, get_tables: Callable[[Cluster], TrackedTables]) -> None:
        """Track the cluster state tables that `get_tables` returns along with their last change time."""
        self._get_tables = get_tables
        self._lock = threading.Lock()
        self._tables: list[Callable[[], object]] = []
        self._last_query_s = self._outdated_s = 0

    def changed_s(self, cluster: Cluster, now_s: int) -> int:
        """Return the time up to which job, node or partition info served earlier may be stale.

        Call this before serving such info at `now_s`.
        """
        changed_s, tables = self._get_tables(cluster)
        with self._lock:
            if not self._tables or any(ref() is not new for ref, new in zip(self._tables, tables, strict=True)):
                self._tables, self._outdated_s = [weakref.ref(table) for table in tables], self._last_query_s
            self._last_query_s = max(self._last_query_s, now_s)
            return max(changed_s, self._outdated_s)
