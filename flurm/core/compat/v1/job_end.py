"""Rules of machine version 1: the end, requeue and purge of jobs."""

from collections.abc import Mapping

from flurm.core.commands import RequeueJob
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_job, remove_jobs


def handle_launch_failure(cluster: Cluster, job: Job, now_s: int, reason: Reason = Reason.NONE) -> Outcome:
    """Requeue the job however often its launch fails. It is never held.

    This is the old rule of state machine version 1.
    """
    return lifecycle.requeue(cluster, job.with_(launch_failures=job.launch_failures + 1), now_s, reason=reason)


def finish_out_of_memory(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """End the job as FAILED, as for any other nonzero exit status.

    This is the old rule of state machine version 1.
    """
    return lifecycle.finish_failed(cluster, job, now_s)


def record_late_exit(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Store the exit status without requeueing a timed-out job by its exit code.

    This is the old rule of state machine version 1.
    """
    return put_job(cluster, job).with_(jobs_changed_s=now_s)


def end_time_s(cluster: Cluster, job: Job, now_s: int) -> int:
    """Return `now_s` as the job's end time, even if the job then ends before it started.

    This is the old rule of state machine version 1.
    """
    return now_s


def without_nodes(cluster: Cluster, job: Job) -> Job:
    """Drop the allocation of a finished job that is requeued, but keep its node names.

    This is the old rule of state machine version 1.
    """
    return job.with_(allocation=None)


def prune_partitions_for_next_run(cluster: Cluster, job: Job) -> Job:
    """Let a running or requeued job keep listing deleted partitions.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def reservation_after_requeue(cluster: Cluster, job: Job) -> str | None:
    """Keep a deleted reservation in a requeued job.

    This is the old rule of state machine version 1.
    """
    return job.spec.reservation


def drain_for_late_epilog(cluster: Cluster, node: Node, now_s: int) -> tuple[Cluster, Node]:
    """Ignore the failed Epilog of a job that has already left the node.

    This is the old rule of state machine version 1.
    """
    return cluster, node


def without_hold_flags(cluster: Cluster, job: Job) -> Job:
    """Keep the hold flags of a job that ends.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def with_failure_status(cluster: Cluster, job: Job) -> Job:
    """Give no exit status to a job that misses its deadline or whose node fails.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def expire_pending(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Keep the pending reason of a job that ends at its deadline.

    This is the old rule of state machine version 1.
    """
    return lifecycle.cancel_pending(cluster, job, now_s, event="deadline")


def remove_finished(cluster: Cluster, jobs: list[Job], now_s: int) -> Cluster:
    """Purge finished jobs even if a task of their array was just requeued.

    A held dependent job does not record the result of its target first. This is the old rule of state machine version
    1.
    """
    return remove_jobs(cluster, jobs)


def check_requeue_state(cluster: Cluster, job: Job, command: RequeueJob) -> Refusal | None:
    """Reject every COMPLETING job, but allow a requeue into a deleted partition.

    This is the old rule of state machine version 1.
    """
    if job.is_completing:
        return Refusal.TRANSITION_STATE_NO_UPDATE
    return Refusal.JOB_PENDING if job.state is JobState.PENDING else None


def with_special_exit(cluster: Cluster, job: Job) -> Job:
    """Ignore `state=SpecialExit` in `scontrol requeuehold`.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def charged_tres(cluster: Cluster, job: Job, allocation: Allocation) -> Mapping[int, float]:
    """Leave the fractional part of a job's billing out of its fair-share usage.

    This is the old rule of state machine version 1.
    """
    return tres.allocated_tres(cluster, job.spec, job.partition, allocation)
