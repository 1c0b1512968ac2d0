"""Splitting of large plans into batches, because all other commands wait while one is applied.

Preemptions go into the first batch and pending reason updates into the last. If a batch is dropped, so are all later
ones.
"""

from flurm.core.commands import ApplyPlan
from flurm.core.records.cluster import Cluster

STARTS_PER_BATCH = 1000
"""A batch is extended so that it does not split a heterogeneous job."""


def split_plan(cluster: Cluster, plan: ApplyPlan) -> tuple[ApplyPlan, ApplyPlan | None]:
    """Split a scheduling plan into the batch of job starts to commit now and the rest (None if empty)."""
    starts, cut = plan.starts, STARTS_PER_BATCH
    while cut < len(starts) and (job := cluster.jobs.get(starts[cut].job_id)) is not None and job.is_het_follower:
        cut += 1
    if cut >= len(starts):
        return plan, None
    batch = plan.with_(starts=starts[:cut], pending_updates=(), site_factors={}, has_more=True)
    return batch, plan.with_(starts=starts[cut:], preemptions=())
