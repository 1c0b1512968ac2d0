"""The time of a job that has named none and got no DefaultTime: as long as its limits allow.

That is settled when it starts. Until then it follows the limits, and the job's account, QOS and partition: with the
time of its submission it would wait for ever under a lowered MaxWall, and be cut short in a QOS that allows more.
"""

from functools import cache, partial

from flurm.core.places import licenses
from flurm.core.policy import tally
from flurm.core.policy.limits import Measure
from flurm.core.policy.terms import terms_of
from flurm.core.policy.tres import WALL
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import put_changed

__all__ = ["after_a_run", "allowed", "retimed", "timed"]


def allowed(cluster: Cluster, spec: JobSpec) -> int | None:
    """The least that its limits allow in any of its partitions, so that none of them keeps it out of one.
    Those that allow less than its --time-min do so anyway, and count only where all do."""
    if not cluster.accounting.has_limits:
        return None
    partitions = filter(None, map(cluster.partitions.get, spec.partitions))
    limits = [_allowed_in(cluster, spec, each) for each in partitions]
    enough = [each for each in limits if each is None or each >= (spec.time_min_min or 0)]
    return min(filter(None, enough or limits), default=None)


def _allowed_in(cluster: Cluster, spec: JobSpec, partition: Partition) -> int | None:
    """The job's MaxWall, and under DenyOnLimit no more than any limit on minutes; None where MaxTime is no longer."""
    terms = terms_of(cluster, spec, partition.name)
    if terms.denies:
        most = max(tally.longest(cluster, way, partition.name) for (way,) in licenses.ways([spec]))
    else:
        most = terms.most(WALL, Measure.MINUTES)
    return most if 0 < most < terms.relaxed(partition).max_time_min else None


def timed(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """A waiting job with the time that it would get now; the same record where it has that, or one of its own. With
    less than its --time-min it does not make do: it waits for the limit."""
    if not spec.takes_max_time:
        return spec
    most = allowed(cluster, spec)
    minutes = most and max(most, spec.time_min_min or 0)
    return spec if minutes == spec.time_limit_min else spec.with_(time_limit_min=minutes)


def after_a_run(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """A job that waits again. It ran without a time in its request, so one that is there was set since, and stays."""
    is_set = spec.takes_max_time and spec.time_limit_min is not None
    return spec.with_(takes_max_time=False) if is_set else timed(cluster, spec)


def retimed(cluster: Cluster, now_s: int) -> Cluster:
    """After a change of limits or partitions."""
    anew = cache(partial(timed, cluster))
    changed = [
        keep_once(job.with_(spec=spec, revision=job.revision + 1))
        for job in map(cluster.jobs.__getitem__, cluster.pending)
        if job.spec.takes_max_time and (spec := anew(job.spec)).time_limit_min != job.spec.time_limit_min
    ]
    return put_changed(cluster, changed).with_(jobs_changed_s=now_s) if changed else cluster
