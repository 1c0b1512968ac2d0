"""Cache of the free resources and the active jobs, kept between scheduling cycles.

The cache saves work but never affects a decision. It is updated from the jobs and nodes that have changed.
"""

from operator import attrgetter, is_
from typing import NamedTuple

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.state_diff import changed_jobs, changed_nodes
from flurm.core.select.placement import FreeResources
from flurm.sched.cache.idle_cluster import IdleCluster

scheduling_config_of = attrgetter(
    "daemons_version",
    "node_order", "shape_version", "machine_version", "partitions", "settings", "scheduling", "accounting", "registry",
    "priority_state.fair_shares",
)  # fmt: skip
_HELD_BY_JOB = attrgetter("spec", "partition", "allocation", "state", "is_completing", "end_s")
_NODE_USE = attrgetter("jobs", "used_cores", "used", "used_gres")
_NODE_CONFIG = attrgetter("node_order", "shape_version", "daemons_version", "machine_version", "partitions", "settings")
_AVAILABILITY = attrgetter("is_schedulable", "has_valid_gres", "occupied_gpus")


class Changes(NamedTuple):
    """The differences between two cluster states that matter to the scheduler."""

    job_ids: list[int]
    nodes: int
    """The mask of the nodes whose jobs or availability have changed other than by job starts."""
    active_jobs: list[Job]
    """The earlier records of the active jobs that have ended, or whose resources or expected end have changed."""
    started_count: int
    """The number of jobs that have started and not ended yet."""


class CycleCache:
    """The scheduler's derived data for one cluster state at one time."""

    def __init__(self, cluster: Cluster, now_s: int) -> None:
        """Compute the free resources and the index of active jobs."""
        self.cluster, self.now_s = cluster, now_s
        self.free, self.active_jobs = FreeResources.from_cluster(cluster), ActiveJobIndex(cluster)
        self.idle = IdleCluster(self.free)

    def advance(self, cluster: Cluster, now_s: int) -> Changes:
        """Update the cache to a new state, and return what has changed."""
        job_ids, active, replaced = changed_jobs(self.cluster, cluster), self.active_jobs, []
        active_ids = [job_id for job_id in job_ids if job_id in active.jobs or job_id in cluster.active]
        nodes = self._update_nodes(cluster, bool(active_ids))
        self.cluster, self.now_s = cluster, now_s
        started_count = sum(
            job_id not in active.jobs and not cluster.jobs[job_id].is_completing for job_id in active_ids
        )
        for job_id in active_ids:
            before, after = active.jobs.get(job_id), cluster.jobs[job_id] if job_id in cluster.active else None
            if before is not None:
                active.remove(job_id)
                if after is None or _HELD_BY_JOB(before) != _HELD_BY_JOB(after):
                    replaced.append(before)
            if after is not None:
                active.add(after)
        return Changes(job_ids, nodes, replaced, started_count)

    def _update_nodes(self, cluster: Cluster, active_changed: bool) -> int:
        """Update the free resources, or rebuild them after a configuration change. Return the changed nodes' mask."""
        before, free, names = self.cluster, None, []
        if all(map(is_, _NODE_CONFIG(cluster), _NODE_CONFIG(before))):
            names = changed_nodes(before, cluster)
            free = self.free.updated(cluster, names) if names or active_changed else self.free
        self.free = free or FreeResources.from_cluster(cluster)
        if free is None or free.usable != self.idle.usable or self.idle.size > 2 * len(cluster.pending) + 1000:
            self.idle = IdleCluster(self.free)
        if free is None:
            return (1 << len(cluster.node_order)) - 1
        return cluster.mask_of([name for name in names if _has_changed(before.nodes[name], cluster.nodes[name])])


def _has_changed(before: Node, after: Node) -> bool:
    """Return whether a node's jobs or availability have changed other than by job starts."""
    if _AVAILABILITY(before) != _AVAILABILITY(after) or before.used_cores & ~after.used_cores:
        return True
    return _NODE_USE(before) != _NODE_USE(after) and not {*before.jobs} < {*after.jobs}
