"""Handlers for allocations without a batch script: `salloc`, and `srun` outside a job."""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.info.steps import NameResolver, build_allocation_record
from flurm.bridge.jobs.remote_cluster import remote_cluster_name, with_remote_addresses
from flurm.bridge.jobs.submission import build_het_submit, build_scriptless_submit
from flurm.bridge.replies import rc_response
from flurm.config.records import Config
from flurm.core.commands import KillJob, SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.records.burst_buffer import BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NODES_UNAVAILABLE, JobState, Reason, Refusal
from flurm.core.records.jobs import X11, Job
from protocol import messages as wire
from protocol.constants import NO_VAL, SELECT_CONS_TRES, MessageType
from protocol.errno import Errno
from protocol.tls_streams import split_pin

_PENDING_ERRORS = {
    Reason.PARTITION_CONFIG: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_NODE_LIMIT: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_TIME_LIMIT: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_DOWN: Errno.ESLURM_PARTITION_DOWN,
    Reason.RESERVATION: Errno.ESLURM_RESERVATION_NOT_USABLE,
    Reason.NODE_NOT_AVAIL: Errno.ESLURM_NODE_NOT_AVAIL,
    Reason.HELD_USER: Errno.ESLURM_JOB_HELD,
    Reason.HELD_ADMIN: Errno.ESLURM_JOB_HELD,
}
"""The error codes in the first response to a waiting client. Other pending reasons are not reported."""
_IMMEDIATE_ERRORS = {
    Reason.DEPENDENCY: Errno.ESLURM_DEPENDENCY,
    Reason.LIMIT: Errno.ESLURM_ACCOUNTING_POLICY,
    Reason.NONE: Errno.ESLURM_NODES_BUSY,
    Reason.PRIORITY: Errno.ESLURM_NODES_BUSY,
    Reason.RESOURCES: Errno.ESLURM_NODES_BUSY,
}
"""Additional error codes for --immediate."""


def allocate(record: wire.JobDescription, context: Context) -> Action:
    """Handle REQUEST_RESOURCE_ALLOCATION."""
    command = _build_allocation_command(record, context)
    return command if isinstance(command, Rejected) else to_job_manager(command)


def allocate_het_job(record: wire.JobDescriptionList, context: Context) -> Action:
    """Handle REQUEST_HET_JOB_ALLOCATION."""
    return build_het_submit(record, context, _build_allocation_command, _build_allocation_command)


def _build_allocation_command(record: wire.JobDescription, context: Context) -> SubmitJob | Rejected:
    """Validate a salloc or srun request and build its submission, with reply address and X11 data."""
    command = build_scriptless_submit(record, context)
    if isinstance(command, Rejected):
        return command
    if record.array_inx:
        return Rejected(Refusal.INVALID_ARRAY)
    if record.x11 and "x11" not in context.config.prolog_flags:
        return Rejected(Refusal.X11_NOT_AVAIL)
    host, pin = split_pin(record.resp_host)
    spec = command.spec.with_(response_host=context.peer[0] or host or "", notice_port=record.other_port)
    spec = spec.with_(response_pin=pin, origin_cluster=remote_cluster_name(record.origin_cluster, context.cluster))
    x11 = X11(record.x11, record.x11_magic_cookie or "", record.x11_target or "", record.x11_target_port)
    return command.with_(spec=spec.with_(x11=x11) if record.x11 else spec)


def is_evaluated(job: Job | None) -> bool:
    """Return whether the scheduler has evaluated a new job, or the job no longer exists."""
    return job is None or job.state is not JobState.PENDING or job.reason is not Reason.NONE


def cancel_if_immediate(job_id: int, context: Context) -> KillJob | None:
    """Return the command that cancels an --immediate job that is still pending, otherwise None."""
    job = context.cluster.jobs.get(job_id)
    if job is None or job.state is not JobState.PENDING or not job.spec.immediate:
        return None
    return KillJob(now_s=context.now_s, user_id=job.spec.user_id, target=Target(job.id))


def immediate_error(job: Job) -> Errno:
    """Return the error code for an --immediate job that could not start, based on its pending reason."""
    return _pending_error(job) or _IMMEDIATE_ERRORS.get(job.reason, Errno.ESLURM_CAN_NOT_START_IMMEDIATELY)


def initial_response(job_id: int, context: Context, message: str | None = None) -> RpcResponse:
    """Build the first response to an allocation request: the allocation, or the ID of the pending job."""
    job = context.cluster.jobs.get(job_id)
    if job is None or job.state.is_finished:
        return rc_response(Errno.ESLURM_ALREADY_DONE)
    return build_allocation_response(context.cluster, job, context.names, context.config, message)


def build_allocation_response(
    cluster: Cluster, job: Job, names: NameResolver, config: Config, message: str | None = None
) -> RpcResponse:
    """Build the allocation message for a job, or for all components of a heterogeneous job."""
    jobs = cluster.components_of(job)
    waiting = jobs[0].buffer_stage is BufferStage.PRE_RUN  # The burst buffer's path variables are not known yet.
    records = [
        _pending_allocation(e) if waiting or e.state is JobState.PENDING else build_allocation_record(cluster, e, names)
        for e in jobs
    ]
    if job.spec.origin_cluster and records[0].node_list:
        records = [
            with_remote_addresses(record, part, cluster, config) for record, part in zip(records, jobs, strict=True)
        ]
    records[0].job_submit_user_msg = message
    if job.het_components:
        return MessageType.RESPONSE_HET_JOB_ALLOCATION, wire.AllocationList(records)
    return MessageType.RESPONSE_RESOURCE_ALLOCATION, records[0]


def _pending_error(job: Job) -> Errno | None:
    """Return the error code that tells salloc or srun why its job is pending, or None if it has none."""
    return Errno.ESLURM_NODE_NOT_AVAIL if job.reason_text == NODES_UNAVAILABLE else _PENDING_ERRORS.get(job.reason)


def _pending_allocation(job: Job) -> wire.Allocation:
    """Build an allocation record without nodes, which makes the client wait."""
    return wire.Allocation(
        job_id=job.id,
        step_id=wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL),
        error_code=int(_pending_error(job) or 0),
        partition=job.partition,
        select_jobinfo=SELECT_CONS_TRES,
        uid=job.spec.user_id,
        gid=job.spec.group_id,
    )
