"""Free licenses over time, for backfill reservations that include licenses (bf_licenses)."""

from collections import Counter
from functools import cached_property
from typing import NamedTuple

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.resources import Resources
from flurm.core.select import licenses
from flurm.sched.timeline import Timeline


class LicenseUse(NamedTuple):
    """Licenses that a job holds, or that are reserved for it, from `start_s` to `end_s`."""

    start_s: int
    end_s: int
    amount: Resources


class LicenseTimeline:
    """One scheduling cycle's view of the licenses that are in use and reserved."""

    def __init__(self, cluster: Cluster, timeline: Timeline) -> None:
        """Start with the running jobs' licenses and no reservations."""
        self._cluster, self._timeline = cluster, timeline
        self._started: list[LicenseUse] = []
        self.reserved: list[LicenseUse] = []

    @cached_property
    def _free(self) -> Resources:
        """The licenses that were free when the cycle began."""
        return licenses.free(self._cluster)

    @cached_property
    def _releases(self) -> list[tuple[int, Resources]]:
        """The expected end and the licenses of each running job that has some."""
        timeline = self._timeline
        return [
            (max(job.expected_end_s(timeline.now_s), timeline.soon_s), licenses.requested(job.spec.licenses))
            for job in timeline.active_jobs.group_by(_holds_licenses).get(True, {}).values()
        ]

    def start(self, amount: Resources, duration_s: int) -> None:
        """Record the licenses of a job that starts in this cycle."""
        self._started.append(LicenseUse(self._timeline.now_s, self._timeline.now_s + duration_s, amount))

    def would_delay(self, amount: Resources, duration_s: int) -> bool:
        """Return whether a job that takes these licenses now would leave too few for a reservation."""
        now_s = self._timeline.now_s
        return bool(self.reserved) and self.earliest_start_s(amount, now_s, duration_s) != now_s

    def earliest_start_s(self, amount: Resources, not_before_s: int, duration_s: int) -> int | None:
        """Return the first time from which the licenses stay free for a duration, or None if they never do."""
        shortages = sorted(interval for name, count in amount.counts for interval in self._shortages(name, count))
        start_s: float = not_before_s
        for from_s, until_s in shortages:
            if from_s < start_s + duration_s:
                start_s = max(start_s, until_s)
        return start_s if isinstance(start_s, int) else None

    def _shortages(self, name: str, count: int) -> list[tuple[int, float]]:
        """Return the intervals in which fewer than `count` of a license are free. The last may be infinite."""
        now_s = self._timeline.now_s
        steps = Counter({now_s: self._free.count(name)})
        for end_s, amount in self._releases:
            steps[end_s] += amount.count(name)
        for start_s, end_s, amount in (*self._started, *self.reserved):
            delay_s = max(0, now_s - start_s)
            steps[start_s + delay_s] -= amount.count(name)
            steps[end_s + delay_s] += amount.count(name)
        times_s, free, intervals = sorted(steps), 0, []
        for from_s, until_s in zip(times_s, [*times_s[1:], float("inf")], strict=True):
            free += steps[from_s]
            if free < count:
                intervals.append((from_s, until_s))
        return intervals


def _holds_licenses(job: Job) -> bool:
    """Return whether an active job still holds licenses."""
    return bool(job.spec.licenses) and not job.is_completing
