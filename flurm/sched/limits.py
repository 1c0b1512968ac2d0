"""Account, QOS and limit checks in a scheduling cycle. A job blocked by them does not block others."""

import msgspec

from flurm.core.jobs import accounts
from flurm.core.jobs.defaults import with_default_memory
from flurm.core.policy import quotas, tres
from flurm.core.policy.assoc_qos_limits import Measure
from flurm.core.policy.effective_limits import NO_RESERVE, EffectiveLimits, effective_limits_of
from flurm.core.policy.limit_usage import JobUsage, LimitViolation
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import NODE
from flurm.sched.job_shapes import JobShape
from flurm.sched.results import PendingReason

_LIMIT, _SIZES = Reason.LIMIT, (Measure.SIZE, Measure.HELD)


class LimitContext(msgspec.Struct, frozen=True, gc=False):
    """A job's effective accounting limits and account and QOS access result in one partition.

    Jobs that are subject to the same limits share one instance.
    """

    limits: EffectiveLimits
    denial: PendingReason | None
    max_nodes: int
    min_reserve_priority: int
    """A job with a lower priority gets no backfill reservation."""


def limit_context_of(cluster: Cluster, spec: JobSpec, partition: Partition) -> LimitContext:
    """Resolve the limits and account and QOS access of a job in a partition."""
    effective = effective_limits_of(cluster, spec, partition.name)
    threshold = effective.first_qos_value("min_prio_thresh", 0) or effective.association_value("min_prio_thresh")
    # Plans assume that preemptible jobs give way, which they do not for each other.
    never_reserves = effective.qos.flags & NO_RESERVE or quotas.is_preemptible(cluster, spec)
    threshold = UNLIMITED if never_reserves else threshold or cluster.scheduling.backfill.min_prio_reserve
    return LimitContext(
        effective,
        _check_account_and_qos(cluster, spec, partition, effective),
        effective.lowest_limit(NODE, *_SIZES),
        threshold,
    )


def _check_account_and_qos(
    cluster: Cluster, spec: JobSpec, partition: Partition, effective: EffectiveLimits
) -> PendingReason | None:
    """Return the pending reason if a job's account or QOS does not allow it to run, else None."""
    if not cluster.accounting.is_configured:
        return None
    accounting, is_known = cluster.accounting, ascii_lower(cluster.settings.cluster_name) in cluster.registry.sites
    if accounting.enforces_limits and accounting.backend == "daemon" and not is_known:
        return PendingReason(_LIMIT, "waiting for limits from the accounting daemon")
    if is_known and not effective.lineage and "associations" in accounting.enforced:
        return PendingReason(Reason.INVALID_ACCOUNT)
    if not accounts.association_allows_qos(cluster, effective):
        return PendingReason(Reason.INVALID_QOS)
    if not accounts.partition_allows_qos(spec, partition):
        allows_all = (partition.allow_qos or "all").lower() == "all"
        rule = f"denies {partition.deny_qos} including" if allows_all else f"allows {partition.allow_qos} not"
        text = f"Job's QOS not permitted to use this partition ({partition.name} {rule} {spec.qos})"
        return PendingReason(Reason.QOS_NOT_ALLOWED, text)
    return PendingReason(Reason.USAGE_THRESHOLD) if accounts.is_below_threshold(cluster, effective) else None


def requested_usage(cluster: Cluster, spec: JobSpec, shape: JobShape, allocation: Allocation | None = None) -> JobUsage:
    """Return the usage that a job counts against limits: its allocation's, or else its minimum request."""
    name, minutes = shape.partition.name, shape.duration_s // 60
    if allocation is None:
        requested = tres.requested_tres(cluster, with_default_memory(cluster, spec, shape.partition), name)
        return JobUsage(tres.with_gpu_parts(cluster, requested), minutes)
    gres_by_node = [tres.tracked_amounts(cluster, tres.by_name(e.gres)) for e in allocation.shares if e.gres]
    max_per_node = dict(sorted(pair for amounts in gres_by_node for pair in amounts.items())) if gres_by_node else None
    allocated = tres.with_gpu_parts(cluster, tres.allocated_tres(cluster, spec, name, allocation))
    return JobUsage(allocated, minutes, allocation, max_per_node)


def reason_for_violation(violation: LimitViolation) -> PendingReason:
    """Return the pending reason for a limit violation."""
    return PendingReason(_LIMIT, violation.bound.reason, violation=violation)
