"""What comes back when: a running job releases its share at its time limit, or a little later where that has passed.

A job that was suspended for another goes on when all its cores are free again, and ends so much later. Until then these
cores come back only to who need not wait for it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Container

from flurm.core.places.placement import Free
from flurm.core.places.quotas import held_by
from flurm.core.policy.holders import Holders
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, Job, NodeShare


class Releases:
    """Those of one pass; `soon_s` is when jobs are over that should have ended."""

    def __init__(self, cluster: Cluster, holders: Holders, now_s: int, soon_s: int) -> None:
        self._cluster, self._soon_s, self._by_end = cluster, soon_s, holders.by(_end_s)
        self._read: dict[int, list[Allocation]] = {}
        ends_s = sorted(self._by_end)
        overdue = bisect_right(ends_s, soon_s)
        self.moments = ends_s[overdue:]
        """In order."""
        self._kept: dict[int, list[tuple[int, NodeShare]]] = defaultdict(list)
        """By the moment at which somebody leaves them: suspended jobs, and their shares."""
        moving = [job for end_s in ends_s[:overdue] for job in self._by_end[end_s].values()]
        for job in moving:
            if not awaits_its_cores(job):
                self.add(max(job.expected_end_s(now_s), soon_s), held_by(cluster, job) or Allocation(()))
        self._add_suspended([*filter(awaits_its_cores, moving)], now_s)

    def at(self, moment_s: int) -> list[Allocation]:
        """What comes back then."""
        if (found := self._read.get(moment_s)) is None:
            jobs = self._by_end.get(moment_s, {}).values() if moment_s > self._soon_s else ()
            found = self._read[moment_s] = [held_by(self._cluster, job) or Allocation(()) for job in jobs]
        return found

    def add(self, moment_s: int, allocation: Allocation) -> None:
        """So does this."""
        self.at(moment_s).append(allocation)
        place = bisect_left(self.moments, moment_s)
        if self.moments[place : place + 1] != [moment_s]:
            self.moments.insert(place, moment_s)

    def give(self, free: Free, first: int, behind: int, ignored: Container[int]) -> None:
        """Give back what comes at these of the `moments`; nothing is kept for suspended jobs that are `ignored`."""
        for moment_s in self.moments[first:behind]:
            for allocation in self.at(moment_s):
                free.give(allocation)
            for job_id, share in self._kept.get(moment_s, ()):
                if job_id not in ignored:
                    free.close(share.node, share.cores)

    def _add_suspended(self, jobs: list[Job], now_s: int) -> None:
        """In the order in which they go on."""
        stays: dict[int, list[tuple[int, int]]] = {}
        for job in sorted(jobs, key=lambda e: (-self._cluster.partitions[e.partition].priority_tier, e.pause.since_s)):
            assert job.allocation is not None
            shares, goes_on_s = job.allocation.shares, now_s
            for share in shares:
                if share.node not in stays:
                    stays[share.node] = self._stays_on(share.node, now_s)
                for end_s in {end_s for cores, end_s in stays[share.node] if cores & share.cores}:
                    self._kept[end_s].append((job.id, share))
                    goes_on_s = max(goes_on_s, end_s)
            end_s = max(job.expected_end_s(goes_on_s), goes_on_s + 1, self._soon_s)
            self.add(end_s, Allocation(shares))
            for share in shares:
                stays[share.node].append((share.cores, end_s))

    def _stays_on(self, node: int, now_s: int) -> list[tuple[int, int]]:
        """The cores that are in use there, job by job, and until when."""
        jobs = map(self._cluster.jobs.__getitem__, self._cluster.node_at(node).jobs)
        return [
            (share.cores, max(job.expected_end_s(now_s), self._soon_s))
            for job in jobs
            if job.allocation is not None and not job.allocation.is_idle
            for share in job.allocation.on(node).shares
        ]


def awaits_its_cores(job: Job) -> bool:
    """Whether it is suspended, and goes on once the cores that it has given up are free."""
    is_idle = job.allocation is not None and job.allocation.is_idle
    return is_idle and job.state is JobState.SUSPENDED and not job.pause.by_hand


def _end_s(job: Job) -> int:
    """0 where it may move with the clock."""
    return 0 if job.pause.since_s else job.end_s
