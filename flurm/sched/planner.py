"""Incremental scheduling: the same decisions as `flurm.sched.plan.plan`, with less work.

Each cycle reuses the cache of the previous one. If the only change within the same second is that jobs were appended to
the queue, the previous cycle simply continues.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter, is_

from flurm.core.jobs.plans import with_pending_update
from flurm.core.records.cluster import Cluster
from flurm.core.records.state_diff import changed_jobs
from flurm.sched.cache.cycle_cache import CycleCache, scheduling_config_of
from flurm.sched.plan import Plan, SchedulingCycle

_NON_JOB_TABLES = attrgetter("nodes", "reservations", "priority_state", "usage", "qos_usage", "pools", "buffers")


def scheduling_inputs(cluster: Cluster) -> tuple[object, ...]:
    """Return all parts of the cluster state that a scheduling cycle reads."""
    return cluster.jobs, *_NON_JOB_TABLES(cluster), *scheduling_config_of(cluster)


class Planner:
    """Runner of successive scheduling cycles that share a cache. Not thread-safe."""

    def __init__(self) -> None:
        """Start with no previous scheduling cycle to reuse."""
        self._last: SchedulingCycle | None = None
        self._order: tuple[int, ...] = ()

    def plan(self, cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
        """Run a scheduling cycle like `flurm.sched.plan.plan`, reusing work from the previous one.

        `order` lists the pending job IDs by precedence. `depth` is the number of blocked jobs per partition that get a
        backfill reservation; 0 means FIFO.
        """
        last, self._last = self._last, None  # A failure must not leave a half-updated cache.
        order = tuple(order)
        if last is None or not last.cache.can_advance(cluster, now_s):
            cycle, seen = SchedulingCycle(CycleCache(cluster, now_s), depth), 0
        else:
            changed, seen = changed_jobs(last.cluster, cluster), len(self._order)
            has_same_prefix = (last.now_s, last.depth) == (now_s, depth) and self._order == order[:seen]
            can_continue = (
                has_same_prefix
                and _is_cycle_current(last, cluster, changed)
                and _can_append(last, cluster, order[seen:])
            )
            last.cache.advance(cluster, now_s, changed)
            cycle, seen = (last, seen) if can_continue else (SchedulingCycle(last.cache, depth), 0)
            for job_id in changed:
                cycle.updates.pop(job_id, None)  # The update has been applied.
        cycle.schedule(order[seen:])
        self._last, self._order = cycle, order
        return cycle.result()


def _is_cycle_current(last: SchedulingCycle, cluster: Cluster, changed: list[int]) -> bool:
    """Return whether a scheduling cycle's inputs are unchanged, apart from its own reason updates.

    `changed` lists the IDs of the jobs whose records have changed since that cycle.
    """
    is_same = all(map(is_, _NON_JOB_TABLES(cluster), _NON_JOB_TABLES(last.cluster)))
    if not (is_same and last.cache.has_same_config(cluster)):
        return False
    for job_id in changed:
        before, job, update = last.cluster.jobs.get(job_id), cluster.jobs.get(job_id), last.updates.get(job_id)
        if before and job and update and job == with_pending_update(before, update, job.last_evaluated_s):
            continue
        is_known = last.cache.chunks.has_seen(job_id) or job_id in last.cluster.active or job_id in cluster.active
        if is_known or any(record.het_components for record in (before, job) if record):
            return False
    return True


def _can_append(last: SchedulingCycle, cluster: Cluster, ids: tuple[int, ...]) -> bool:
    """Return whether these jobs can be appended to a cycle: all are unseen and none is heterogeneous.

    The other components of a heterogeneous job may already be recorded as waiting for the new one.
    """
    has_seen = last.cache.chunks.has_seen
    return not any(
        has_seen(job_id) or (job_id in cluster.jobs and cluster.jobs[job_id].het_components) for job_id in ids
    )
