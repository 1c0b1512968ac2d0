"""Job counts for metrics and health reports, updated from the jobs that have changed since they were last read."""

import threading
from collections.abc import Hashable
from typing import NamedTuple

from immutables import Map

from flurm.core.jobs.arrays import count_jobs
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import iter_changed_jobs
from flurm.util.throttle import backing_off

MAX_IDLE_SWEEPS = 30
_COUNTED_STATES = (JobState.PENDING, JobState.RUNNING)


class JobCount(NamedTuple):
    """The number of jobs and waiting array tasks that have the same state, flags and partitions as `example`."""

    example: Job
    total: int


class JobCountCache:
    """The counts of pending and running jobs in the most recently examined state. Thread-safe."""

    def __init__(self) -> None:
        """Start without counts. The first reader examines every job."""
        self._cached: tuple[Map[int, Job], dict[Hashable, JobCount]] = Map(), {}
        self._lock = threading.Lock()
        self._idle_sweeps = 0

    def counts(self, cluster: Cluster) -> list[JobCount]:
        """Return the counts of a state's pending and running jobs."""
        with self._lock:
            jobs, counts = self._cached
            counts, replaced = counts.copy(), []
            for _, old, new in backing_off(iter_changed_jobs(jobs, cluster.jobs)):
                replaced.append(old)
                if old is None or new is None or old.array is not new.array or _key(old) != _key(new):
                    _add(counts, old, -1)
                    _add(counts, new, 1)
            self._cached, self._idle_sweeps = (cluster.jobs, counts), 0
        del jobs
        while replaced:  # After a priority recalculation, the old table would free all jobs without releasing the GIL.
            replaced.pop()
        return list(counts.values())

    def sweep(self) -> None:
        """Release the job table once nobody has read the counts for a while, because it keeps old records alive."""
        self._idle_sweeps += 1
        if self._idle_sweeps > MAX_IDLE_SWEEPS:
            self._cached = Map(), {}


def _key(job: Job) -> Hashable:
    """Return what the jobs of one count have in common."""
    return job.state, job.flags, job.partition, job.spec.partitions, job.allocation is None


def _add(counts: dict[Hashable, JobCount], job: Job | None, sign: int) -> None:
    """Add a job to its count, or subtract it if `sign` is -1."""
    if job is not None and job.state in _COUNTED_STATES:
        key = _key(job)
        previous = counts.pop(key, None)
        if total := (previous.total if previous else 0) + sign * count_jobs(job):
            counts[key] = JobCount(job, total)
