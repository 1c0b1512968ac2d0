"""Will-run tests (`sbatch --test-only`): when and where a job would start, or why it would be rejected.

For an existing job, the response also explains why it is pending (`flurm why`).
"""

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.info.requested import requested_cpus
from flurm.bridge.info.resources import node_list
from flurm.bridge.jobs.submission import build_scriptless_submit, parse_array_request
from flurm.core.effects import Rejected
from flurm.core.jobs import access_checks, fair_sharing, validation
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.core.select import licenses
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.sched.diagnostics.will_run import will_run
from flurm.sched.partition_access import expand_reservation_groups
from flurm.slurm import name_service
from flurm.slurm.reason_phrases import describe_reason
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType, PrivateData


def existing_job_id(record: wire.JobDescription) -> int | None:
    """Return the ID of the existing job that a will-run test refers to, or None for a new job."""
    return next((value for value in (record.job_id, record.step_id.job_id) if value not in (0, NO_VAL)), None)


def handle_will_run(record: wire.JobDescription, context: Context) -> RpcResponse | Rejected:
    """Handle REQUEST_JOB_WILL_RUN. No job is created; the response for a new job has the next free ID."""
    job_id = existing_job_id(record)
    result = _forecast_new_job(record, context) if job_id is None else _forecast_existing_job(job_id, context)
    return result if isinstance(result, Rejected) else (MessageType.RESPONSE_JOB_WILL_RUN, result)


def explain_for_caller(job: Job, context: Context) -> str:
    """Explain why a job is pending, without the details that PrivateData hides from the caller."""
    reason = context.pending_reasons.get(job.id)
    is_private = reason is not None and (
        (reason.reservation and authorization.is_hidden_from_caller(context, PrivateData.RESERVATIONS))
        or (
            reason.violation
            and reason.violation.used
            and authorization.is_hidden_from_caller(context, PrivateData.USAGE)
        )
        or (
            reason.violation
            and not context.owns(job)
            and authorization.is_hidden_from_caller(context, PrivateData.USERS)
        )
        or (reason.blocks and authorization.is_hidden_from_caller(context, PrivateData.JOBS))
    )
    if job.is_pending and (
        authorization.is_hidden_from_caller(context, PrivateData.NODES)
        or authorization.is_hidden_from_caller(context, PrivateData.PARTITIONS)
    ):
        return f"Job {format_squeue_id(job)} is pending: {describe_reason(job.reason_text or job.reason)}."
    return explain_pending(context.cluster, job, {} if is_private else context.pending_reasons, context.now_s)


def _forecast_existing_job(job_id: int, context: Context) -> wire.WillRunResponse | Rejected:
    """Build the will-run response for an existing job: its planned start and nodes, and why it waits.

    Returns a rejection if the job is unknown or the caller may not see and modify it.
    """
    cluster, job = context.cluster, context.cluster.jobs.get(job_id)
    if job is None or not authorization.may_see_job(context, job):
        return Rejected(Refusal.INVALID_JOB_ID)
    if not context.may_modify(job):
        return Rejected(Refusal.ACCESS_DENIED)
    return wire.WillRunResponse(
        job_id=job_id,
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL),
        node_list=node_list(cluster, job.planned_nodes),
        part_name=job.partition,
        proc_cnt=requested_cpus(job),
        start_time=job.start_s,
        job_submit_user_msg=explain_for_caller(job, context),
    )


def _forecast_new_job(record: wire.JobDescription, context: Context) -> wire.WillRunResponse | Rejected:
    """Predict when and where a job would start (`--test-only`), or return why it would be rejected."""
    cluster = context.cluster
    command, array = build_scriptless_submit(record, context), parse_array_request(record, context)
    if isinstance(command, Rejected):
        return command
    if isinstance(array, Rejected):
        return array
    if array is not None and not record.script:  # A later component of a heterogeneous job.
        return Rejected(Refusal.INVALID_ARRAY)
    if (refusal := validation.validate_submission(cluster, command.with_(array=array))) is not None:
        return refusal
    cluster = fair_sharing.with_user(cluster, command.spec.user_id, command.spec.user_name)
    spec = access_checks.resolve_spec(cluster, command.spec)
    # With allow_zero_lic, such a job is accepted but stays pending.
    if not licenses.are_valid(spec.licenses, licenses.configured(cluster)):
        return Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)
    result = will_run(expand_reservation_groups(cluster, [spec.user_id], name_service.groups_of), spec, context.now_s)
    if isinstance(result, Refusal):
        return Rejected(result)
    job_id = cluster.next_job_id
    return wire.WillRunResponse(
        job_id=job_id,
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL),
        node_list=node_list(cluster, result.nodes),
        part_name=result.partition,
        proc_cnt=result.cpus,
        start_time=result.start_s,
        preemptee_job_id=[
            victim for victim in result.victims if authorization.may_see_job(context, cluster.jobs[victim])
        ]
        or None,
    )
