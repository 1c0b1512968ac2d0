"""Explicit requeue requests (`scontrol requeue`). The state change itself is in `lifecycle`."""

from flurm.core.commands import RequeueJob
from flurm.core.compat.dispatch import versioned
from flurm.core.fencing.lost_runs import unconfirmed_nodes
from flurm.core.jobs import lifecycle, retries
from flurm.core.jobs.target_actions import apply_to_target
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, can_modify_job, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job


def requeue(cluster: Cluster, command: RequeueJob) -> Outcome:
    """Requeue and optionally hold the target jobs. This also works from a job's SIGTERM trap or epilog."""
    return apply_to_target(cluster, command.target, lambda c, job: _requeue_one(c, job, command))


def _requeue_one(cluster: Cluster, job: Job, command: RequeueJob) -> Outcome:
    """Check permission and job state, then requeue one job record."""
    if not can_modify_job(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.stops_waiting:
        return _stop_waiting(cluster, job, command.now_s)
    if job.is_het_follower and command.target != Target(job.het_components[0]) and not command.launch_failed:
        return rejected(cluster, Refusal.NOT_HET_JOB_LEADER)  # it would requeue all components
    if job.is_interactive or not (job.spec.requeue or (command.is_forced and not job.state.is_finished)):
        return rejected(cluster, Refusal.BATCH_ONLY if job.is_interactive else Refusal.DISABLED)
    if command.incomplete and (job.state.is_finished or job.state is JobState.PENDING):
        return Outcome(cluster)
    if (refusal := check_requeue_state(cluster, job, command)) is not None:
        return rejected(cluster, refusal)
    if command.special_exit:
        job = with_special_exit(cluster, job)
    if job.state.is_finished:
        return lifecycle.requeue_ended(cluster, job, command.now_s, hold=command.hold)
    if command.launch_failed and not command.hold:
        return lifecycle.handle_launch_failure(cluster, job, command.now_s, Reason.LAUNCH_FAILURE)
    if command.launch_failed:
        return lifecycle.hold_failed_launch(cluster, job, command.now_s)
    return lifecycle.requeue(cluster, job, command.now_s, hold=command.hold, delay=is_delayed(cluster, job))


@versioned
def is_delayed(cluster: Cluster, job: Job) -> bool:
    """Return whether a requeue is followed by the requeue delay. A program may answer a pause by requeueing itself."""
    return not job.is_paused or retries.needs_requeue_delay(cluster, job)


def _stop_waiting(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Let a requeued job start although its previous run may still execute on a node that it has lost."""
    if job.state is not JobState.PENDING or not unconfirmed_nodes(cluster, job):
        return rejected(cluster, Refusal.DISABLED)
    cluster = put_job(cluster, lifecycle.clear_completing_if_done(cluster, job.with_(lost_nodes=()), now_s))
    return Outcome(cluster.with_(jobs_changed_s=now_s), effects=lifecycle.RESOURCES_FREED)


@versioned
def check_requeue_state(cluster: Cluster, job: Job, command: RequeueJob) -> Refusal | None:
    """Return an error code if the job's state or the deletion of its partitions prevents a requeue."""
    if job.is_completing and command.launch_failed:
        return Refusal.TRANSITION_STATE_NO_UPDATE
    if job.state is JobState.PENDING:
        return Refusal.JOB_PENDING
    has_partition = all(
        any(name in cluster.partitions for name in (component.partition, *component.spec.partitions))
        for component in cluster.components_of(job)
    )
    return None if has_partition else Refusal.DISABLED


@versioned
def with_special_exit(cluster: Cluster, job: Job) -> Job:
    """Mark a job as SPECIAL_EXIT, which is displayed until it is released or ends."""
    return job.with_(flags=job.flags | JobFlag.SPECIAL_EXIT)
