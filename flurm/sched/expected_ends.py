"""The times at which active jobs are expected to release their resources.

A running job releases them at its time limit, or soon if that has passed. A job suspended for another one resumes when
all its cores are free, and ends correspondingly later. Until then, its cores are available only to jobs that need not
wait for it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Container

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.select.partition_cpu_limits import held_allocation
from flurm.core.select.placement import FreeResources


class ReleaseSchedule:
    """The times at which active jobs should release their resources, as seen by one scheduling cycle."""

    def __init__(self, cluster: Cluster, active_jobs: ActiveJobIndex, now_s: int, soon_s: int) -> None:
        """Index the active jobs' allocations by expected end; overdue jobs are taken to end at `soon_s`."""
        self._cluster, self._soon_s, self._by_end = cluster, soon_s, active_jobs.group_by(_fixed_end_s)
        self._by_time: dict[int, list[Allocation]] = {}
        ends_s = sorted(self._by_end)
        overdue = bisect_right(ends_s, soon_s)
        self.times_s = ends_s[overdue:]
        """Release times in ascending order."""
        self._held_for_suspended: dict[int, list[tuple[int, NodeShare]]] = defaultdict(list)
        """The (job ID, share) of suspended jobs, by the time at which another job vacates their cores."""
        variable_end_jobs = [job for end_s in ends_s[:overdue] for job in self._by_end[end_s].values()]
        for job in variable_end_jobs:
            if not is_waiting_to_resume(job):
                self.add(max(job.expected_end_s(now_s), soon_s), held_allocation(cluster, job) or Allocation(()))
        self._add_suspended([*filter(is_waiting_to_resume, variable_end_jobs)], now_s)

    def released_at(self, time_s: int) -> list[Allocation]:
        """Return the allocations that are released at exactly this time."""
        if (allocations := self._by_time.get(time_s)) is None:
            jobs = self._by_end.get(time_s, {}).values() if time_s > self._soon_s else ()
            allocations = self._by_time[time_s] = [
                held_allocation(self._cluster, job) or Allocation(()) for job in jobs
            ]
        return allocations

    def add(self, time_s: int, allocation: Allocation) -> None:
        """Record that an allocation is released at the given time."""
        self.released_at(time_s).append(allocation)
        index = bisect_left(self.times_s, time_s)
        if self.times_s[index : index + 1] != [time_s]:
            self.times_s.insert(index, time_s)

    def release_into(self, free: FreeResources, start: int, stop: int, ignored: Container[int]) -> None:
        """Add to `free` the resources that jobs release at the sorted release times `times_s[start:stop]`.

        Cores stay reserved for suspended jobs unless their IDs are in `ignored`.
        """
        for time_s in self.times_s[start:stop]:
            for allocation in self.released_at(time_s):
                free.release(allocation)
            for job_id, share in self._held_for_suspended.get(time_s, ()):
                if job_id not in ignored:
                    free.block_cores(share.node, share.cores)

    def _add_suspended(self, jobs: list[Job], now_s: int) -> None:
        """Add the expected ends of suspended jobs, in the order in which they resume."""
        core_uses: dict[int, list[tuple[int, int]]] = {}
        for job in sorted(
            jobs, key=lambda e: (-self._cluster.partitions[e.partition].priority_tier, e.suspension.since_s)
        ):
            assert job.allocation is not None
            shares, resume_s = job.allocation.shares, now_s
            for share in shares:
                if share.node not in core_uses:
                    core_uses[share.node] = self._core_uses_on(share.node, now_s)
                for end_s in {end_s for cores, end_s in core_uses[share.node] if cores & share.cores}:
                    self._held_for_suspended[end_s].append((job.id, share))
                    resume_s = max(resume_s, end_s)
            end_s = max(job.expected_end_s(resume_s), resume_s + 1, self._soon_s)
            self.add(end_s, Allocation(shares))
            for share in shares:
                core_uses[share.node].append((share.cores, end_s))

    def _core_uses_on(self, node: int, now_s: int) -> list[tuple[int, int]]:
        """Return (core mask, expected end) for each job that is using cores on a node."""
        jobs = map(self._cluster.jobs.__getitem__, self._cluster.node_at(node).jobs)
        return [
            (share.cores, max(job.expected_end_s(now_s), self._soon_s))
            for job in jobs
            if job.allocation is not None and not job.allocation.is_idle
            for share in job.allocation.on_node(node).shares
        ]


def is_waiting_to_resume(job: Job) -> bool:
    """Return whether a job is suspended and will resume automatically once its cores are free."""
    is_idle = job.allocation is not None and job.allocation.is_idle
    return is_idle and job.state is JobState.SUSPENDED and not job.suspension.is_manual


def _fixed_end_s(job: Job) -> int:
    """Return a job's end time, or 0 if suspension may shift it."""
    return 0 if job.suspension.since_s else job.end_s
