"""Per-user fair share for the `fairshare` policy: users with less recent usage go first.

A user's usage at time t is the sum, over running jobs and finished jobs that are not yet purged, of

    CPUs x seconds run x 0.5 ** ((t - end) / half life)

where end = t for a running job. The user's factor is

    2 ** -(usage / (total usage / number of users))

as in Slurm's classic formula with equal shares: 1 for no usage and 0.5 for exactly one share. The queue is sorted by
partition tier and then by factor. The sort is stable, so it keeps the order of one user's jobs, and changes nothing if
there is no usage.
"""

from collections import defaultdict

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job

HALF_LIFE_S = 7 * 24 * 3600


def usage_by_user(cluster: Cluster, now_s: int, half_life_s: int = HALF_LIFE_S) -> dict[int, float]:
    """Return decayed CPU-seconds by uid."""
    used: defaultdict[int, float] = defaultdict(float)
    for job in cluster.jobs.values():
        if job.state is not JobState.PENDING and job.allocation is not None:
            used[job.spec.user_id] += _decayed_cpu_seconds(job, now_s, half_life_s)
    return dict(used)


def factors_by_user(cluster: Cluster, now_s: int, half_life_s: int = HALF_LIFE_S) -> dict[int, float]:
    """Return the fair-share factor of each user with jobs, from 1 (no usage) down towards 0."""
    used = usage_by_user(cluster, now_s, half_life_s)
    users = {job.spec.user_id for job in map(cluster.jobs.__getitem__, cluster.pending)} | used.keys()
    total = sum(used.values())
    if total <= 0:
        return dict.fromkeys(users, 1.0)
    share = total / len(users)
    return {user: 2.0 ** -(used.get(user, 0.0) / share) for user in users}


def reorder(cluster: Cluster, order: tuple[int, ...], now_s: int, half_life_s: int = HALF_LIFE_S) -> tuple[int, ...]:
    """Return the queue stably sorted by partition tier and then by each user's fair-share factor."""
    by_user = factors_by_user(cluster, now_s, half_life_s)
    tiers = {partition.name: partition.priority_tier for partition in cluster.partitions.values()}

    def sort_key(job_id: int) -> tuple[int, float]:
        """Return a key that sorts jobs by descending partition tier, then by their user's fair-share factor."""
        job = cluster.jobs[job_id]
        choose = min if job.het_components else max  # As in `flurm.sched.ranking`.
        tier = choose((tiers.get(name, 0) for name in job.spec.partitions or (job.partition,)), default=0)
        return -tier, -by_user.get(job.spec.user_id, 1.0)

    return tuple(sorted((job_id for job_id in order if job_id in cluster.jobs), key=sort_key))


def _decayed_cpu_seconds(job: Job, now_s: int, half_life_s: int) -> float:
    """Return the CPU-seconds that a started job has used, halved for each `half_life_s` since it ended."""
    assert job.allocation is not None
    ended_s = min(job.end_s, now_s) if job.state.is_finished else now_s
    seconds = max(0, ended_s - job.start_s)
    decay: float = 0.5 ** ((now_s - ended_s) / half_life_s)
    return job.allocation.held.cpus * seconds * decay
