"""One pass after the other, each deciding as `flurm.sched.plan.plan` would, with less work.

A pass has the `memory` of those before it. Where all that has happened since the last one is that jobs have joined the
end of the queue, within the same second, there is not even a new pass: the last one walks on.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter, is_

from flurm.core.jobs.plans import told
from flurm.core.records.changes import changed_jobs
from flurm.core.records.cluster import Cluster
from flurm.sched.memory import Memory, rules_of
from flurm.sched.plan import Pass, Plan

_BESIDE_JOBS = attrgetter("nodes", "reservations", "ranking", "usage", "qos_usage", "pools", "buffers")


def looked_at(cluster: Cluster) -> tuple[object, ...]:
    """All of a state that a pass goes by."""
    return cluster.jobs, *_BESIDE_JOBS(cluster), *rules_of(cluster)


class Planner:
    """For one thread."""

    def __init__(self) -> None:
        self._last: Pass | None = None
        self._order: tuple[int, ...] = ()

    def plan(self, cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
        """See `flurm.sched.plan.plan`."""
        last, self._last = self._last, None  # one that fails leaves nothing half corrected
        order = tuple(order)
        if last is None or not last.memory.can_follow(cluster, now_s):
            scheduler, seen = Pass(Memory(cluster, now_s), depth), 0
        else:
            changed, seen = changed_jobs(last.cluster, cluster), len(self._order)
            is_the_same = (last.now_s, last.depth) == (now_s, depth) and self._order == order[:seen]
            walks_on = is_the_same and _still_holds(last, cluster, changed) and _may_join(last, cluster, order[seen:])
            last.memory.follow(cluster, now_s, changed)
            scheduler, seen = (last, seen) if walks_on else (Pass(last.memory, depth), 0)
            for job_id in changed:
                scheduler.outlooks.pop(job_id, None)  # it has been told
        scheduler.walk(order[seen:])
        self._last, self._order = scheduler, order
        return scheduler.result()


def _still_holds(last: Pass, cluster: Cluster, changed: list[int]) -> bool:
    """Whether all that a pass has looked at is as it was, but that jobs have been told what it found."""
    is_same = all(map(is_, _BESIDE_JOBS(cluster), _BESIDE_JOBS(last.cluster)))
    if not (is_same and last.memory.has_the_rules_of(cluster)):
        return False
    for job_id in changed:
        before, job, outlook = last.cluster.jobs.get(job_id), cluster.jobs.get(job_id), last.outlooks.get(job_id)
        if before and job and outlook and job == told(before, outlook, job.last_evaluated_s):
            continue
        is_known = last.memory.stretches.has_met(job_id) or job_id in last.cluster.active or job_id in cluster.active
        if is_known or any(each.parts for each in (before, job) if each):
            return False
    return True


def _may_join(last: Pass, cluster: Cluster, ids: tuple[int, ...]) -> bool:
    """Not parts of heterogeneous jobs: the others may have been told that these are missing."""
    has_met = last.memory.stretches.has_met
    return not any(has_met(job_id) or (job_id in cluster.jobs and cluster.jobs[job_id].parts) for job_id in ids)
