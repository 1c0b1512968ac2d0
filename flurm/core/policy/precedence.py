"""Whose place a job may take, from when on, and what becomes of the job that gives way."""

from flurm.core.policy.terms import terms_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.reservations import Reservation

SUSPEND, REQUEUE, CANCEL, OFF = "suspend", "requeue", "cancel", "off"
_OF_QOS = {SUSPEND: 1, REQUEUE: 2, CANCEL: 8, "within": 0x4000}
_MAY_BORROW = 0x100
"""Of `JobSpec.warn_flags`: --signal=R:..."""


def _modes(cluster: Cluster, job: Job) -> list[str]:
    """The words of PreemptMode: of its QOS or its partition, then of the cluster."""
    rules, partition = cluster.scheduling.preempting, cluster.partitions.get(job.partition)
    own = (partition.preempt_mode or "").lower().split(",") if partition else []
    if rules.by == "qos":
        bits = terms_of(cluster, job.spec, job.partition).qos.preempt_mode
        own = [word for word, bit in _OF_QOS.items() if bits & bit]
    return [*own, *rules.modes]


def mode_of(cluster: Cluster, job: Job) -> str:
    """What is done to it."""
    return next((word for word in _modes(cluster, job) if word in (SUSPEND, REQUEUE, CANCEL, OFF)), OFF)


def is_requeued(cluster: Cluster, job: Job) -> bool:
    """Whether it waits again once it has given way. Of several parts the first decides that can be made to leave."""
    modes = (mode_of(cluster, part) for part in cluster.parts_of(job))
    return next((mode for mode in modes if mode in (REQUEUE, CANCEL)), CANCEL) == REQUEUE


def rank_of(cluster: Cluster, job: Job) -> int:
    """The lowest give way first."""
    if cluster.scheduling.preempting.by == "qos":
        return int(terms_of(cluster, job.spec, job.partition).of_qos("priority"))
    return cluster.partitions[job.partition].priority_tier


def outranks(cluster: Cluster, job: Job, partition: Partition, other: Job) -> bool:
    """Whether a job that waits in a partition may have the place of another, by the kinds of the two."""
    if cluster.scheduling.preempting.by == "partition_prio":
        return partition.priority_tier > rank_of(cluster, other)
    own, others = terms_of(cluster, job.spec, partition.name).qos, terms_of(cluster, other.spec, other.partition).qos
    is_within = own.id == others.id and "within" in _modes(cluster, other)
    return cluster.scheduling.preempting.by == "qos" and (others.id in own.preempts or is_within)


def takes_more_priority(cluster: Cluster, job: Job, other: Job) -> bool:
    """Whether it has to have the higher priority as well."""
    is_within = cluster.scheduling.preempting.by == "qos" and job.spec.qos == other.spec.qos
    return is_within or "priority" in _modes(cluster, other)


def exempt_s(cluster: Cluster, job: Job) -> int:
    """How long it runs at least."""
    terms = terms_of(cluster, job.spec, job.partition)
    return int(terms.of_any_qos("preempt_exempt_time", cluster.scheduling.preempting.exempt_s))


def grace_s(cluster: Cluster, job: Job) -> int:
    """How long it goes on after it has been told."""
    if cluster.scheduling.preempting.by == "qos":
        return int(terms_of(cluster, job.spec, job.partition).of_qos("grace_time"))
    return cluster.partitions[job.partition].grace_time_s


def borrows(spec: JobSpec, reservation: Reservation | None) -> bool:
    """Whether a job may run on what is reserved, since it leaves within MaxStartDelay when it is told to."""
    if reservation is None or not spec.warn_flags & _MAY_BORROW or spec.reservation == reservation.name:
        return False
    return reservation.max_start_delay_s >= max(1, spec.warn_time_s)
