"""Validation of `scontrol update job` values that depend on the job, such as EndTime or a throttle.

It also rejects values that would otherwise be accepted but have no effect, or would end the job.
"""

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.jobs.accounts import with_account_defaults
from flurm.core.jobs.arrays import array_task_mask, iter_array_records
from flurm.core.jobs.targets import Target
from flurm.core.outcome import can_modify_job
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.select.gres_request import GresRequest, valid_gres_requests_of
from flurm.slurm.array_tasks import parse_array_throttle
from protocol.constants import NO_VAL
from protocol.messages import JobDescription


def check_values(record: JobDescription, target: Target, jobs: list[Job], context: Context) -> Rejected | None:
    """Return a rejection if a job update's values are invalid for the selected jobs, otherwise None.

    This checks EndTime, TimeLimit, NumNodes, CPUsPerTask, Partition, Account and ArrayTaskThrottle.
    """
    if record.account is not None and any(_leaves_own_accounts(job, record.account, context) for job in jobs):
        return Rejected(Refusal.ACCESS_DENIED, "a coordinator can move a job only to an account that they coordinate")
    # Reveal nothing to an unauthorized caller, whose request is rejected later.
    if not context.may_modify(jobs[0]):
        return None
    if 0 < record.end_time < context.now_s and any(job.state is JobState.RUNNING for job in jobs):
        return Rejected(Refusal.INVALID_TIME_VALUE)
    if (record.end_time or record.time_limit != NO_VAL) and all(map(_is_being_preempted, jobs)):
        return Rejected(Refusal.JOB_FINISHED, "the job is being preempted and will end when its grace time expires")
    if record.min_nodes == 0:
        return Rejected(Refusal.INVALID_NODE_COUNT)
    if record.cpus_per_task == 0:
        return Rejected(Refusal.INVALID_CPU_COUNT)
    if record.partition and not record.partition.strip(","):
        return Rejected(Refusal.INVALID_PARTITION_NAME)
    if parse_array_throttle(record) is not None and not _covers_pending_tasks(context.cluster, target, jobs[0]):
        return Rejected(
            Refusal.NOT_SUPPORTED,
            "ArrayTaskThrottle applies to a whole array; specify the array's job id without a task id",
        )
    return None


def _leaves_own_accounts(job: Job, account: str, context: Context) -> bool:
    """Return whether the caller may modify a job now, but not in `account`, which is empty for the owner's default."""
    cluster, uid = context.cluster, context.uid
    moved = job.with_(spec=with_account_defaults(cluster, job.spec.with_(account=account or None)))
    return can_modify_job(cluster, job, uid) and not can_modify_job(cluster, moved, uid)


def check_gres_node_count(old_spec: JobSpec, spec: JobSpec) -> Rejected | None:
    """Reject new GRES amounts that imply a different node count.

    For example, `Gres=gpu:1` does not replace `--gpus=4`, and the two together need four nodes.
    """
    for gres in valid_gres_requests_of(spec):
        if gres not in valid_gres_requests_of(old_spec) and not _fits_node_count(gres, spec):
            text = (
                f"a total of {gres.per_job} {gres.name} (TresPerJob) is inconsistent with the job's NumNodes and Gres"
            )
            return Rejected(Refusal.INVALID_GRES, text)
    return None


def _fits_node_count(gres: GresRequest, spec: JobSpec) -> bool:
    """Return whether a job's total and per-node GRES counts are consistent with its node count."""
    if not gres.per_job or not gres.per_node:
        return not 0 < gres.per_job < spec.min_nodes
    return (
        spec.min_nodes <= gres.per_job // gres.per_node <= (spec.max_nodes or max(spec.min_nodes, spec.num_tasks or 1))
    )


def _is_being_preempted(job: Job) -> bool:
    """Return whether a job has been preempted but is still running in its grace time."""
    return job.state is JobState.RUNNING and bool(job.preempted_s)


def _covers_pending_tasks(cluster: Cluster, target: Target, job: Job) -> bool:
    """Return whether the target is an array and includes all of its pending tasks."""
    if job.array is None or job.array.job_id != target.job_id:
        return False
    pending = (record for record in iter_array_records(cluster, target.job_id) if record.is_pending)
    return target.tasks is None or not any(array_task_mask(record) & ~target.tasks for record in pending)
