"""The controller's side of the run history: the reply to `flurm why`, and the comment for accounting."""

from flurm.bridge.authorization import may_see_job
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.nodes.run_options import awaits_output_start
from flurm.bridge.replies import rc_response
from flurm.core.jobs.arrays import iter_array_records
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE, JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.slurm.run_records import CAUSE_BY_STATE, JobRuns, RunComment, encode_comment, encode_reply_item
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import GetJobRuns
from protocol.messages import BatchScript

MAX_REPLY_CHARS = 4 << 20
"""The reply for an array ends with the task that exceeds this size. Accounting supplies the other tasks."""


def job_runs(request: GetJobRuns, context: Context) -> RpcResponse:
    """Return the runs of a job or of an array's tasks to the owner, a coordinator or an operator."""
    cluster, job_id, items, size = context.cluster, request.job_id, [], 0
    for job in iter_array_records(cluster, job_id) if request.whole_array else filter(None, [cluster.jobs.get(job_id)]):
        if not may_see_job(context, job):
            continue
        if not context.may_modify(job):
            return rc_response(Errno.ESLURM_ACCESS_DENIED)
        runs = to_job_runs(job)
        runs.awaits_output_start = awaits_output_start(job, cluster)
        runs.user_id = context.host_view.uids.to_host(runs.user_id)
        runs.group_id = context.host_view.gids.to_host(runs.group_id)
        items.append(encode_reply_item(runs))
        if (size := size + len(items[-1])) > MAX_REPLY_CHARS:
            break
    return MessageType.RESPONSE_BATCH_SCRIPT, BatchScript(f"[{','.join(items)}]")


def to_job_runs(job: Job) -> JobRuns:
    """Return the ended runs of a job record, with its limits and paths."""
    spec, script, runs = job.spec, job.script, job.runs
    if not runs and job.state.is_finished and job.node_names:
        cause = CAUSE_BY_STATE[job.state]
        runs = (JobRun(job.restarts, cause, job.start_s, job.end_s, job.node_names, job.exit_status),)
    limit_min = job.time_limit_min or spec.time_limit_min or 0
    shares = job.allocation.shares if job.allocation else ()
    return JobRuns(
        job_id=job.id,
        array_job_id=job.array.job_id if job.array else 0,
        task_id=job.array.task_id if job.array else None,
        user_id=spec.user_id,
        group_id=spec.group_id,
        name=script.name,
        submit_s=job.submit_s,
        runs=runs,
        running_on=job.batch_host if job.state in (JobState.RUNNING, JobState.SUSPENDED) else None,
        is_batch=job.is_batch,
        work_dir=script.work_dir,
        std_out=script.std_out,
        std_err=script.std_err,
        output_start=job.output_start,
        memory_per_node_mib=max((share.held.memory_mib for share in shares), default=spec.memory_per_node_mib or 0),
        time_limit_min=limit_min if limit_min < UNLIMITED else 0,
        retries=spec.fault_tolerance.retries or 0,
        stall_timeout_s=spec.fault_tolerance.stall_timeout_s or 0,
    )


def accounting_comment(cluster: Cluster, job_id: int, number: int) -> str | None:
    """Return the SystemComment of the run that has just ended, or None if Slurm's columns describe it fully."""
    job = cluster.jobs.get(job_id)
    if job is None or not job.runs or job.runs[-1].number != number:
        return None
    options, last = job.spec.fault_tolerance, job.runs[-1]
    shares_files = any(job.output_start or ()) or any(run.stdout_end or run.stderr_end for run in job.runs)
    has_positions = shares_files and cluster.settings.accounts_output_positions
    if (
        options == NO_FAULT_TOLERANCE
        and not has_positions
        and last.cause not in (RunCause.IDLE_GPUS, RunCause.GPU_MEMORY, RunCause.PAUSED)
        and not last.full_disk
        and not last.overdrawn_by
    ):
        return None
    ends = {run.number: (run.stdout_end, run.stderr_end) for run in job.runs[:-1]}
    return encode_comment(
        RunComment(
            last.cause,
            options.retries or 0,
            options.stall_timeout_s or 0,
            ends,
            last.idle_gpus,
            job.output_start,
            last.full_disk,
            last.overdrawn_by,
        )
    )
