"""A plan that starts thousands of jobs is carried out in pieces: all other commands wait while one is applied.

Those who give way do so in the first piece, and those who wait are told in the last. Where one is dropped, so is the
rest.
"""

from flurm.core.commands import ApplyPlan
from flurm.core.records.cluster import Cluster

STARTS = 1000
"""In a piece, and the further parts of a heterogeneous job that it ends in."""


def first_piece(cluster: Cluster, plan: ApplyPlan) -> tuple[ApplyPlan, ApplyPlan | None]:
    """What to propose now, and what is left after it."""
    starts, cut = plan.starts, STARTS
    while cut < len(starts) and (job := cluster.jobs.get(starts[cut].job_id)) is not None and job.is_follower:
        cut += 1
    if cut >= len(starts):
        return plan, None
    piece = plan.with_(starts=starts[:cut], outlooks=(), site_factors={}, goes_on=True)
    return piece, plan.with_(starts=starts[cut:], preemptions=())
