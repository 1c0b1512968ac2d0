"""Preemption rules: which job may preempt which, from when, and what happens to the preempted job."""

from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.reservations import Reservation

SUSPEND, REQUEUE, CANCEL, OFF = "suspend", "requeue", "cancel", "off"
QOS_MODE_BITS = {SUSPEND: 1, REQUEUE: 2, CANCEL: 8, "within": 0x4000}
_MAY_BORROW = 0x100
"""The bit of `JobSpec.warn_flags` for --signal=R:..."""


def _modes(cluster: Cluster, job: Job) -> list[str]:
    """Return the PreemptMode options of a job's QOS or partition, followed by the cluster's."""
    settings, partition = cluster.scheduling.preemption, cluster.partitions.get(job.partition)
    specific = (partition.preempt_mode or "").lower().split(",") if partition else []
    if settings.by == "qos":
        bits = effective_limits_of(cluster, job.spec, job.partition).qos.preempt_mode
        specific = [mode for mode, bit in QOS_MODE_BITS.items() if bits & bit]
    return [*specific, *settings.modes]


def mode_of(cluster: Cluster, job: Job) -> str:
    """Return how a job is preempted: suspend, requeue, cancel or off."""
    return next((mode for mode in _modes(cluster, job) if mode in (SUSPEND, REQUEUE, CANCEL, OFF)), OFF)


def is_requeued(cluster: Cluster, job: Job) -> bool:
    """Return whether a preempted job is requeued.

    For a heterogeneous job, the first component whose mode is requeue or cancel decides.
    """
    modes = (mode_of(cluster, component) for component in cluster.components_of(job))
    return next((mode for mode in modes if mode in (REQUEUE, CANCEL)), CANCEL) == REQUEUE


def rank_of(cluster: Cluster, job: Job) -> int:
    """Return a job's QOS priority or partition tier. Jobs of lower rank are preempted first."""
    if cluster.scheduling.preemption.by == "qos":
        return int(effective_limits_of(cluster, job.spec, job.partition).qos_value("priority"))
    return cluster.partitions[job.partition].priority_tier


def outranks(cluster: Cluster, job: Job, partition: Partition, other: Job) -> bool:
    """Return whether partition tiers or QOS allow a job pending in `partition` to preempt `other`."""
    if cluster.scheduling.preemption.by == "partition_prio":
        return partition.priority_tier > rank_of(cluster, other)
    job_qos, other_qos = (
        effective_limits_of(cluster, job.spec, partition.name).qos,
        effective_limits_of(cluster, other.spec, other.partition).qos,
    )
    is_within = job_qos.id == other_qos.id and "within" in _modes(cluster, other)
    return cluster.scheduling.preemption.by == "qos" and (other_qos.id in job_qos.preempts or is_within)


def requires_higher_priority(cluster: Cluster, job: Job, other: Job) -> bool:
    """Return whether `job` also needs a higher job priority in order to preempt `other`."""
    is_within = cluster.scheduling.preemption.by == "qos" and job.spec.qos == other.spec.qos
    return is_within or "priority" in _modes(cluster, other)


def is_exempt_by_priority(cluster: Cluster, job: Job) -> bool:
    """Return whether a job, or a component that would end with it, has reached min_exempt_priority."""
    threshold = cluster.scheduling.preemption.min_exempt_priority
    return bool(threshold) and any(component.priority >= threshold for component in cluster.components_of(job))


def exempt_s(cluster: Cluster, job: Job) -> int:
    """Return how long a job must run before it can be preempted."""
    limits = effective_limits_of(cluster, job.spec, job.partition)
    return int(limits.first_qos_value("preempt_exempt_time", cluster.scheduling.preemption.exempt_s))


def grace_s(cluster: Cluster, job: Job) -> int:
    """Return how long a job may keep running after it is selected for preemption."""
    if cluster.scheduling.preemption.by == "qos":
        return int(effective_limits_of(cluster, job.spec, job.partition).qos_value("grace_time"))
    return cluster.partitions[job.partition].grace_time_s


def may_borrow(spec: JobSpec, reservation: Reservation | None) -> bool:
    """Return whether a job may use another reservation's resources, as it can leave within MaxStartDelay."""
    if reservation is None or not spec.warn_flags & _MAY_BORROW or spec.reservation == reservation.name:
        return False
    return reservation.max_start_delay_s >= max(1, spec.warn_time_s)
