"""The rule that divides a bounded pool (of handlers, memory, triggers and so on) between users.

A pool's capacity is first come, first served, so a single user can take all of it. An additional reserve of one quarter
is open only to users who hold at most one sixteenth of the capacity. A user who fills a pool therefore cannot lock the
others out.
"""

from collections import Counter
from collections.abc import Mapping

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster


def reserve_of(capacity: int) -> int:
    """Return the headroom above a shared resource pool's capacity that is kept for light users."""
    return capacity // 4


def admits(capacity: int, usage: Mapping[int, int], uid: int, amount: int = 1) -> bool:
    """Return whether a user may take `amount` more from a bounded pool, given its usage by uid.

    Once the capacity is used up, only users who hold little may draw on an additional reserve.
    """
    if sum(usage.values()) + amount <= capacity:
        return True
    if usage.get(uid, 0) + amount > max(1, capacity // 16):
        return False
    # A user can exceed the capacity without asking, when an array splits into tasks. That must not use up the reserve.
    return sum(min(held, capacity) for held in usage.values()) + amount <= capacity + reserve_of(capacity)


@versioned
def admits_job(cluster: Cluster, capacity: int, usage_by_job: Mapping[int, int], uid: int | None, amount: int) -> bool:
    """Return whether a user's job may take `amount` from the headroom of a full resource pool.

    The headroom is open only to users whose jobs hold little of the pool. A `uid` of None is always refused.
    """
    if uid is None:
        return False
    usage = Counter[int]()
    for job_id, held in usage_by_job.items():
        usage[cluster.jobs[job_id].spec.user_id] += held
    return admits(capacity, usage, uid, amount)
