"""Rules of machine version 1: job submission, defaults and the reply cache."""

from immutables import Map

from flurm.core import request_dedup
from flurm.core.commands import SubmitJob
from flurm.core.compat.dispatch import as_of
from flurm.core.effects import Rejected
from flurm.core.jobs import defaults, validation
from flurm.core.jobs.validation import check_basic_rules
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.select import placement
from flurm.core.select.memory import default_memory


def check_access(cluster: Cluster, spec: JobSpec, tasks: int, previous: Job | None = None) -> Rejected | None:
    """Accept a job without checking its access to the QOS and reservation, or the submit limits.

    This is the old rule of state machine version 1.
    Always returns None.
    """
    return None


def drop_invalid_account(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Keep an account for which the user has no association.

    This is the old rule of state machine version 1.
    Returns `spec` unchanged.
    """
    return spec


def implicit_partition(cluster: Cluster, reservation: str | None) -> Partition | None:
    """Use the default partition, even if the job's reservation has another one.

    This is the old rule of state machine version 1.
    """
    return defaults.default_partition(cluster)


def resolve_alternate(cluster: Cluster, name: str) -> str:
    """Ignore the Alternate of a partition that accepts no jobs.

    This is the old rule of state machine version 1.
    Returns `name` unchanged.
    """
    return name


def with_partition_defaults(cluster: Cluster, spec: JobSpec, first: Partition) -> JobSpec:
    """Fill in a job spec with only the first partition's default memory.

    DefaultTime is not fixed at submission. The job gets no extra CPUs for its memory, and no extra nodes for MinNodes.
    Zero memory per CPU does not mean all memory of the nodes. This is the old rule of state machine version 1.
    """
    if spec.memory_per_cpu_mib is not None or spec.memory_per_node_mib is not None:
        return spec
    return spec.with_(**default_memory(cluster.settings, first))


def recheck_submission(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Repeat only the basic checks when a job submission is applied.

    Queue capacity and unsatisfiable dependencies are checked only before the command is proposed. This is the old rule
    of state machine version 1.
    """
    return check_basic_rules(cluster, command)


def with_fixed_priority(cluster: Cluster, job: Job) -> Job:
    """Do not mark an explicit priority as fixed.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def count_user_jobs(cluster: Cluster, user_id: int, partition: str) -> int:
    """Count a pending job toward `max_jobs_per_user` in its first partition only.

    This is the old rule of state machine version 1.
    """
    jobs = map(cluster.jobs.__getitem__, (*cluster.pending, *cluster.active))
    return sum(job.spec.user_id == user_id and job.partition == partition for job in jobs)


def never_existed(cluster: Cluster, job_id: int) -> bool:
    """Treat every id that is not yet assigned as nonexistent instead of purged.

    This is the old rule of state machine version 1.
    """
    if cluster.federation is None:
        return job_id >= cluster.next_job_id and job_id not in cluster.jobs
    return as_of(2, validation.never_existed)(cluster, job_id)


def violation_rejects_job(
    cluster: Cluster, request: placement.ResourceRequest, partition: Partition, limit: Refusal
) -> bool:
    """Return whether breaking one partition's limit rejects the job, as under EnforcePartLimits=ALL.

    All limits of a DOWN partition count too, and keep a job from its other partitions. This is the old rule of state
    machine version 1.
    """
    return cluster.settings.enforce_part_limits == "ALL"


def age_replies(cluster: Cluster, count: int, now_s: int) -> tuple[Map[int, int], list[int]]:
    """Return the reply cache's timestamps and the sequence numbers of the replies to evict.

    A fixed number of replies is cached, regardless of how long their requests can be replayed. This is the old rule of
    state machine version 1.
    """
    oldest = cluster.reply_count - request_dedup.MIN_CACHED_REPLIES
    return cluster.reply_times_s, [oldest] if oldest >= 0 else []
