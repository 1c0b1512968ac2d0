"""Jobs go back to the queue because somebody asks for it. How they do is in `lifecycle`."""

from flurm.core.commands import RequeueJob
from flurm.core.jobs import lifecycle
from flurm.core.jobs.on_target import on_target
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, may_touch, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.jobs import Job


def requeue(cluster: Cluster, command: RequeueJob) -> Outcome:
    """Put a job back in the queue, held where asked for; also by its own trap of SIGTERM, or by an epilog."""
    return on_target(cluster, command.target, lambda c, job: _requeue_one(c, job, command))


def _requeue_one(cluster: Cluster, job: Job, command: RequeueJob) -> Outcome:
    if not may_touch(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if job.is_follower and command.target != Target(job.parts[0]) and not command.launch_failed:
        return rejected(cluster, Refusal.NOT_HET_JOB_LEADER)  # the work of all parts would be lost
    if not job.may_begin_anew:
        return rejected(cluster, Refusal.BATCH_ONLY if job.is_awaited else Refusal.DISABLED)
    if command.incomplete and (job.state.is_finished or job.state is JobState.PENDING):
        return Outcome(cluster)
    if job.is_completing and (cluster.machine_version < 2 or command.launch_failed):
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if job.state is JobState.PENDING:
        return rejected(cluster, Refusal.JOB_PENDING)
    has_a_partition = all(
        any(name in cluster.partitions for name in (part.partition, *part.spec.partitions))
        for part in cluster.parts_of(job)
    )
    if not has_a_partition and cluster.machine_version >= 2:
        return rejected(cluster, Refusal.DISABLED)
    if command.special_exit and cluster.machine_version >= 2:
        job = job.with_(flags=job.flags | JobFlag.SPECIAL_EXIT)
    if job.state.is_finished:
        return lifecycle.requeue_ended(cluster, job, command.now_s, hold=command.hold)
    if command.launch_failed and not command.hold:
        return lifecycle.launch_failed(cluster, job, command.now_s, Reason.LAUNCH_FAILURE)
    reason = Reason.LAUNCH_FAILURE if command.launch_failed else Reason.NONE
    return lifecycle.requeue(cluster, job, command.now_s, reason=reason, hold=command.hold)
