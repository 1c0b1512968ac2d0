"""The jobs that hold resources, grouped in whatever ways somebody asks for. Who keeps them tells them what changes."""

from collections.abc import Callable, Hashable
from typing import Any, TypeVar

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job

K = TypeVar("K", bound=Hashable)
Jobs = dict[int, Job]
"""By id, in no order."""


class Holders:
    """A way to group them is a function of the job alone."""

    def __init__(self, cluster: Cluster) -> None:
        self.jobs: Jobs = {job.id: job for job in cluster.active_jobs()}
        self._groups: dict[Callable[[Job], Any], dict[Any, Jobs]] = {}
        self._notes: dict[Callable[[Job], Any], dict[Any, Any]] = {}

    def by(self, way: Callable[[Job], K]) -> dict[K, Jobs]:
        """To be read; no group is empty."""
        if way not in self._groups:
            groups: dict[K, Jobs] = {}
            for job in self.jobs.values():
                if (group := groups.get(key := way(job))) is None:
                    groups[key] = {job.id: job}
                else:
                    group[job.id] = job
            self._groups[way], self._notes[way] = groups, {}
        return self._groups[way]

    def notes(self, way: Callable[[Job], K]) -> dict[K, Any]:
        """For what was worked out of such a group: it is gone when one of its jobs changes."""
        self.by(way)
        return self._notes[way]

    def forget_notes(self) -> None:
        """All of them."""
        self._notes = {way: {} for way in self._groups}

    def add(self, job: Job) -> None:
        """It holds something now."""
        self.jobs[job.id] = job
        for way, groups in self._groups.items():
            groups.setdefault(key := way(job), {})[job.id] = job
            self._notes[way].pop(key, None)

    def remove(self, job_id: int) -> None:
        """It does no longer, or otherwise."""
        job = self.jobs.pop(job_id)
        for way, groups in self._groups.items():
            del groups[key := way(job)][job_id]
            self._notes[way].pop(key, None)
            if not groups[key]:
                del groups[key]
