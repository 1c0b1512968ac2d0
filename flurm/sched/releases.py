"""What comes back when: a running job releases its share at its time limit, or a little later where that has passed."""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from flurm.core.places.placement import Free
from flurm.core.places.quotas import held_by
from flurm.core.policy.holders import Holders
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, Job


class Releases:
    """Those of one pass; `soon_s` is when jobs are over that should have ended."""

    def __init__(self, cluster: Cluster, holders: Holders, now_s: int, soon_s: int) -> None:
        self._cluster, self._soon_s, self._by_end = cluster, soon_s, holders.by(_end_s)
        self._read: dict[int, list[Allocation]] = {}
        ends_s = sorted(self._by_end)
        overdue = bisect_right(ends_s, soon_s)
        self.moments = ends_s[overdue:]
        """In order."""
        for job in (job for end_s in ends_s[:overdue] for job in self._by_end[end_s].values()):
            self.add(max(job.expected_end_s(now_s) if job.pause.since_s else 0, soon_s), self._held_by(job))

    def at(self, moment_s: int) -> list[Allocation]:
        """What comes back then."""
        if (found := self._read.get(moment_s)) is None:
            jobs = self._by_end.get(moment_s, {}).values() if moment_s > self._soon_s else ()
            found = self._read[moment_s] = [self._held_by(job) for job in jobs]
        return found

    def add(self, moment_s: int, allocation: Allocation) -> None:
        """So does this."""
        self.at(moment_s).append(allocation)
        place = bisect_left(self.moments, moment_s)
        if self.moments[place : place + 1] != [moment_s]:
            self.moments.insert(place, moment_s)

    def give(self, free: Free, first: int, behind: int) -> None:
        """Give back what comes at these of the `moments`."""
        for moment_s in self.moments[first:behind]:
            for allocation in self.at(moment_s):
                free.give(allocation)

    def _held_by(self, job: Job) -> Allocation:
        if job.allocation is not None and job.allocation.is_idle and goes_on(job):
            return Allocation(job.allocation.shares)
        return held_by(self._cluster, job) or Allocation(())


def goes_on(job: Job) -> bool:
    """Whether it is suspended, and waits for its cores."""
    return job.state is JobState.SUSPENDED and not job.pause.by_hand


def _end_s(job: Job) -> int:
    """0 where it may move with the clock."""
    return 0 if job.pause.since_s else job.end_s
