"""The implicit time limit of a job with neither --time nor a DefaultTime: the most that its limits allow.

The value is fixed when the job starts. Until then it tracks the limits and the job's account, QOS and partition. A
value fixed at submission would block the job forever under a lowered MaxWall, or cut it short in a QOS that allows
more.
"""

from functools import cache, partial

from flurm.core.policy import limit_usage
from flurm.core.policy.assoc_qos_limits import Measure
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.tres import WALL
from flurm.core.records.cluster import Cluster
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.tables import put_changed_jobs
from flurm.core.select import licenses


def max_allowed_minutes(cluster: Cluster, spec: JobSpec) -> int | None:
    """Return the longest time that association and QOS limits allow in all the job's partitions, or None.

    Partitions that allow less than --time-min cannot run the job anyway, and count only if all are like that.
    """
    if not cluster.accounting.enforces_limits:
        return None
    partitions = filter(None, map(cluster.partitions.get, spec.partitions))
    limits = [_max_minutes_in(cluster, spec, item) for item in partitions]
    sufficient = [item for item in limits if item is None or item >= (spec.time_min_min or 0)]
    return min(filter(None, sufficient or limits), default=None)


def _max_minutes_in(cluster: Cluster, spec: JobSpec, partition: Partition) -> int | None:
    """Return the job's MaxWall in a partition, or None if it is not below MaxTime.

    Under DenyOnLimit, TRES-minutes limits also cap the result.
    """
    limits = effective_limits_of(cluster, spec, partition.name)
    if limits.denies_on_limit:
        max_minutes = max(
            limit_usage.max_allowed_minutes(cluster, choice, partition.name)
            for (choice,) in licenses.combinations([spec])
        )
    else:
        max_minutes = limits.lowest_limit(WALL, Measure.MINUTES)
    return max_minutes if 0 < max_minutes < limits.relax_partition(partition).max_time_min else None


def with_implicit_limit(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Give a job with neither --time nor a DefaultTime the longest time that its limits now allow.

    The same object is returned if nothing changes. The limit is never set below --time-min. The job waits instead.
    """
    if not spec.takes_max_time:
        return spec
    max_minutes = max_allowed_minutes(cluster, spec)
    minutes = max_minutes and max(max_minutes, spec.time_min_min or 0)
    return spec if minutes == spec.time_limit_min else spec.with_(time_limit_min=minutes)


def refresh_on_requeue(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Recompute the time limit of a requeued job without --time, unless one was set while it ran."""
    is_set = spec.takes_max_time and spec.time_limit_min is not None
    return spec.with_(takes_max_time=False) if is_set else with_implicit_limit(cluster, spec)


def refresh_pending_jobs(cluster: Cluster, now_s: int) -> Cluster:
    """Recompute the time limits of pending jobs without --time after limits or partitions change."""
    refresh = cache(partial(with_implicit_limit, cluster))
    changed = [
        intern_job(job.with_(spec=spec, revision=job.revision + 1))
        for job in map(cluster.jobs.__getitem__, cluster.pending)
        if job.spec.takes_max_time and (spec := refresh(job.spec)).time_limit_min != job.spec.time_limit_min
    ]
    return put_changed_jobs(cluster, changed).with_(jobs_changed_s=now_s) if changed else cluster
