"""Index of the jobs that hold resources, with groupings built on demand. Its owner reports changes."""

from collections import defaultdict
from collections.abc import Callable, Hashable
from typing import Any

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job, NodeShare

JobsById = dict[int, Job]
"""The order is arbitrary."""
_NO_FLAGS = JobFlag.NONE


class ActiveJobIndex:
    """The active jobs, grouped by arbitrary key functions that depend only on the job."""

    def __init__(self, cluster: Cluster) -> None:
        """Index the jobs that now hold resources. Later changes must be reported by `add` and `remove`."""
        ids = sorted(cluster.active)
        self.jobs: JobsById = dict(zip(ids, map(cluster.jobs.__getitem__, ids), strict=True))
        self._groups: dict[Callable[[Job], Any], dict[Any, JobsById]] = {}
        self.usage_table: Any = None
        """The jobs' usage against limits, which `flurm.core.policy.running_usage` keeps here."""
        self.replaced: dict[int, Job | None] = {}
        """For each job that has changed since `usage_table` was stored, its record at that time."""
        self._shares: dict[int, dict[int, NodeShare]] | None = None
        self._changed_nodes: set[int] = set()
        self.node_cache: object = None
        """Data that the scheduler derives from `shares_on`, and keeps current through `pop_changed_nodes`."""

    def shares_on(self, node: int) -> dict[int, NodeShare]:
        """Return the shares that jobs hold on a node, by job ID. The caller must not modify the result."""
        if self._shares is None:
            self._shares = defaultdict(dict)
            for job in self.jobs.values():
                for share in job.allocation.shares if job.allocation and job.flags is _NO_FLAGS else _held_shares(job):
                    self._shares[share.node][job.id] = share
        return self._shares[node]

    def pop_changed_nodes(self) -> set[int]:
        """Return the indexes of the nodes whose jobs have changed since the last call, or the first `shares_on`."""
        changed, self._changed_nodes = self._changed_nodes, set()
        return changed

    def _record_change(self, job_id: int) -> None:
        """Note that a job is about to change, or drop the usage table if building a new one is cheaper."""
        if self.usage_table is not None:
            self.replaced.setdefault(job_id, self.jobs.get(job_id))
            if len(self.replaced) > len(self.jobs) // 2 + 16:
                self.usage_table, self.replaced = None, {}

    def group_by[K: Hashable](self, key_func: Callable[[Job], K]) -> dict[K, JobsById]:
        """Return the jobs in non-empty groups by key. The caller must not modify the result."""
        if key_func not in self._groups:
            groups: dict[K, JobsById] = {}
            for job in self.jobs.values():
                if (group := groups.get(key := key_func(job))) is None:
                    groups[key] = {job.id: job}
                else:
                    group[job.id] = job
            self._groups[key_func] = groups
        return self._groups[key_func]

    def add(self, job: Job) -> None:
        """Add a job that now holds resources."""
        self._record_change(job.id)
        self.jobs[job.id] = job
        if self._shares is not None:
            for share in _held_shares(job):
                self._shares[share.node][job.id] = share
                self._changed_nodes.add(share.node)
        for key_func, groups in self._groups.items():
            groups.setdefault(key_func(job), {})[job.id] = job

    def remove(self, job_id: int) -> None:
        """Remove a job that has released its resources or is being replaced by a newer record."""
        self._record_change(job_id)
        job = self.jobs.pop(job_id)
        if self._shares is not None:
            for share in _held_shares(job):
                del self._shares[share.node][job_id]
                self._changed_nodes.add(share.node)
        for key_func, groups in self._groups.items():
            del groups[key := key_func(job)][job_id]
            if not groups[key]:
                del groups[key]


def _held_shares(job: Job) -> tuple[NodeShare, ...]:
    """Return a job's shares, except those that it has released while completing."""
    shares = job.allocation.shares if job.allocation else ()
    return tuple(share for share in shares if job.completing >> share.node & 1) if job.is_completing else shares
