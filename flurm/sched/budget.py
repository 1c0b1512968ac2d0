"""The scheduling budget: which pending jobs a cycle leaves out because their expressions are too expensive.

A job that exceeds the budget by itself is held. New requests of that kind are rejected, so such a job comes from an
earlier release, an import, or a cluster that has grown. The controller charges the measured time of other jobs to their
users (`incremental.user_time`). Forecasts have no clock, so there a user's expensive jobs share one estimated budget in
queue order, and those that do not fit are deferred until the ones ahead of them leave the queue.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from flurm.core.commands import PendingUpdate
from flurm.core.jobs.budget import HOLD_REASON, SCHEDULING_BUDGET
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason

DEFERRED_REASON = "earlier jobs of this user take up the scheduling budget"


class OverBudget(NamedTuple):
    """The IDs of the jobs that a scheduling cycle skips because they are too expensive to evaluate."""

    to_hold: tuple[int, ...] = ()
    deferred: tuple[int, ...] = ()

    def pending_updates(self, cluster: Cluster) -> Iterator[PendingUpdate]:
        """Yield the updates that hold jobs too expensive to schedule, or set their pending reason."""
        for job in filter(None, map(cluster.jobs.get, self.to_hold)):
            yield PendingUpdate(job.id, Reason.HELD_USER, HOLD_REASON, hold_revision=job.revision)
        for job in filter(None, map(cluster.jobs.get, self.deferred)):
            if job.reason_text != DEFERRED_REASON:
                yield PendingUpdate(job.id, Reason.PRIORITY, DEFERRED_REASON)


def find_over_budget(cluster: Cluster, work_by_job: Iterable[tuple[int, int]]) -> OverBudget:
    """Choose the pending jobs to hold or defer because their expressions are too costly to evaluate.

    `work_by_job` has (job ID, excess evaluation work) pairs in queue order. A job that exceeds SCHEDULING_BUDGET by
    itself is held. A user's other jobs are deferred once their total exceeds it.
    """
    # The components of a heterogeneous job start together, so they are charged together.
    groups: dict[int, dict[int, int]] = {}
    for job_id, work in work_by_job:
        components = cluster.jobs[job_id].het_components
        groups.setdefault(components[0] if components else job_id, {})[job_id] = work
    to_hold, deferred, spent = list[int](), list[int](), Counter[int]()
    for group in groups.values():
        uid, work = cluster.jobs[next(iter(group))].spec.user_id, sum(group.values())
        if work > SCHEDULING_BUDGET:
            to_hold += group
            continue
        spent[uid] += work
        if spent[uid] > SCHEDULING_BUDGET:
            deferred += group
    return OverBudget(tuple(to_hold), tuple(deferred))
