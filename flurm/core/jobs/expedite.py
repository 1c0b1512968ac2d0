"""Expedited requeue (`sbatch --requeue=expedite`): the job may start again at once, with the highest priority.

A job whose script fails is requeued and held. It is expedited only if the cleanup then shows that a node was at fault,
because an Epilog fails or a node is lost.
"""

from flurm.core.compat.dispatch import versioned
from flurm.core.policy.priority import MAX_PRIORITY, clamp_priority, with_multifactor_priority
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job

EXPEDITED_REQUEUE = 1 << 45
"""The bit of `JobSpec.bit_flags` that the option sets."""


@versioned
def is_requested(cluster: Cluster, job: Job) -> bool:
    """Return whether the job asks for expedited requeues and can be requeued."""
    return bool(job.spec.bit_flags & EXPEDITED_REQUEUE) and job.can_requeue


def applies(cluster: Cluster, job: Job, cause: RunCause) -> bool:
    """Return whether a requeue for this cause is expedited.

    A preempted job would take its nodes back from the preemptor, and one that cannot be launched would spin.
    """
    is_excluded = cause in (RunCause.PREEMPTED, RunCause.PAUSED, RunCause.LAUNCH_FAILURE) or job.launch == "prolog"
    return not is_excluded and is_requested(cluster, job)


def with_top_priority(job: Job) -> Job:
    """Return the job with the highest priority, which periodic calculations leave alone."""
    return job.with_(priority=MAX_PRIORITY, priorities=(), has_fixed_priority=True)


def without_top_priority(cluster: Cluster, job: Job) -> Job:
    """Give a requeued job the priority of a new one if it still has that of an earlier expedited requeue."""
    if not (job.has_fixed_priority and job.priority == MAX_PRIORITY and is_requested(cluster, job)):
        return job
    job = job.with_(priority=clamp_priority(cluster.next_priority - job.spec.nice), has_fixed_priority=False)
    return with_multifactor_priority(cluster, job)


def release_after_node_fault(cluster: Cluster, job: Job) -> Job:
    """Expedite a completing job that was held because its script failed. Return any other job unchanged."""
    is_held = job.state is JobState.PENDING and job.flags & JobFlag.REQUEUE_HOLD and job.hold == "user"
    if not (is_held and is_requested(cluster, job) and job.runs and job.runs[-1].cause is RunCause.EXIT):
        return job
    return with_top_priority(job).with_(hold=None, requeue_held=False, flags=job.flags & ~JobFlag.REQUEUE_HOLD)


def is_expediting(job: Job) -> bool:
    """Return whether clients show the job as EXPEDITING."""
    has_top_priority = job.priority == MAX_PRIORITY and job.restarts > 0
    return has_top_priority and job.is_pending and bool(job.spec.bit_flags & EXPEDITED_REQUEUE)
