"""Conversion of wire messages from a federation sibling to core messages.

`context` describes the connection, whose peer is root or SlurmUser. A sibling job is submitted and updated as if its
user had contacted this cluster, so local plugins, limits and partitions apply.
"""

from collections.abc import Callable
from dataclasses import replace

from flurm.bridge.context import Context
from flurm.bridge.federation.dependencies import dependencies_from_wire, parse_remote_dependencies
from flurm.bridge.federation.descriptions import clear_controller_defaults
from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs import allocations, control, submission
from flurm.bridge.jobs.fault_tolerance import without_fault_tolerance
from flurm.bridge.jobs.job_desc import MAX_NAME_LEN
from flurm.bridge.jobs.job_submit_fields import PluginResult
from flurm.bridge.jobs.job_submit_targets import plugin_targets
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.federation.outbox import federation_of
from flurm.core.jobs import validation
from flurm.core.outcome import is_operator
from flurm.core.records import federation_messages as messages
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.federation import cluster_bit
from flurm.core.records.jobs import Job
from flurm.slurm.sanitize import sanitize_record
from protocol import messages as wire
from protocol.constants import JOB_STATE_BASE, NICE_OFFSET, NO_VAL, JobStateFlag, KillFlag, MessageType
from protocol.siblings import SiblingBatchItem, SiblingMessageType
from protocol.versions import Version, is_supported

SubmitPluginRunner = Callable[[wire.JobDescription, Job | None, Context], PluginResult]
"""Runs the site's job submit plugins on a job description."""
_PLUGIN_REJECTION = Rejected(Refusal.ACCESS_DENIED)


def parse_sibling_item(
    item: SiblingBatchItem, context: Context, plugins: SubmitPluginRunner
) -> tuple[int, c.InboundMessage] | None:
    """Convert one RPC from a federation sibling to (sequence number, state machine message).

    Returns None if it is not a sibling message or needs no action.
    """
    body = item.body
    message: c.InboundMessage | None = None
    if isinstance(body, wire.DependencyMessage):
        sanitize_record(body)
        message = messages.RemoteDependencies(
            _job_id(body),
            body.user_id,
            (body.job_name or "")[:MAX_NAME_LEN],
            parse_remote_dependencies(body.dependency),
        )
    elif isinstance(body, wire.DependencyUpdate):
        message = messages.DependencyUpdate(_job_id(body), dependencies_from_wire(body.depend_list))
    elif isinstance(body, wire.SiblingMessage) and item.msg_type == MessageType.REQUEST_SIB_MSG:
        message = _parse_sibling_message(body, context, plugins)
    elif isinstance(body, wire.SiblingMessage):
        kind = messages.LockJob if item.msg_type == MessageType.REQUEST_SIB_JOB_LOCK else messages.UnlockJob
        return max(body.start_time, 0), kind(_job_id(body))
    return None if message is None else (item.serial, message)


def _parse_sibling_message(
    message: wire.SiblingMessage, context: Context, plugins: SubmitPluginRunner
) -> c.InboundMessage | None:
    """Convert a REQUEST_SIB_MSG to a core message, or return None if it needs no action."""
    job_id, start_s, code = _job_id(message), message.start_time, message.return_code
    match message.sib_msg_type, message.data:
        case SiblingMessageType.SUBMIT_BATCH | SiblingMessageType.SUBMIT_INTERACTIVE, wire.JobDescription() as record:
            return c.ReceivedOffer(
                job_id,
                _build_sibling_submit(message, record, context, plugins),
                message.fed_siblings,
                record.restart_cnt,
            )
        case SiblingMessageType.UPDATE, wire.JobDescription() as record:
            return c.ReceivedUpdate(
                job_id, _build_sibling_update(message, record, context, plugins), record.fed_siblings_viable
            )
        case SiblingMessageType.SUBMIT_RESPONSE, _ if code:
            return messages.OfferDeclined(job_id)
        case SiblingMessageType.UPDATE_RESPONSE, _:
            return messages.CopyUpdated(job_id, Refusal.UNSPECIFIED if code else None)
        case SiblingMessageType.START, _:
            return messages.SiblingJobStarted(job_id, start_s)
        case SiblingMessageType.COMPLETE, _:
            return messages.SiblingJobEnded(job_id, _base_job_state(message.job_state), code, start_s)
        case SiblingMessageType.CANCEL, wire.KillStep() as kill:
            bits = KillFlag.JOB_BATCH, KillFlag.FULL_JOB, KillFlag.STEPS_ONLY, KillFlag.FED_REQUEUE
            return messages.SiblingSignal(
                kill.step_id.job_id, message.req_uid, kill.signal, *(bool(kill.flags & e) for e in bits)
            )
        case SiblingMessageType.REQUEUE, wire.RequeueJob() as requeue:
            is_special = bool(requeue.flags & JobStateFlag.SPECIAL_EXIT)
            return messages.SiblingRequeue(
                job_id, is_special or bool(requeue.flags & JobStateFlag.REQUEUE_HOLD), is_special
            )
        case SiblingMessageType.SYNC, wire.JobInfoResponse() as listing:
            own_id, jobs = federation_of(context.cluster).own, context.cluster.jobs
            return messages.SiblingSync(
                start_s, tuple(_parse_sync_entry(job, own_id) for job in listing.jobs if _job_id(job) in jobs)
            )
    return None


def _build_sibling_submit(
    message: wire.SiblingMessage, record: wire.JobDescription, context: Context, plugins: SubmitPluginRunner
) -> c.SubmitJob | Rejected:
    """Build the command that submits a sibling job on this cluster, or return the rejection.

    slurmctld forwards the client's original bytes in `record` and puts the values that it determined in `message`.
    """
    sanitize_record(record)
    if context.version >= Version.V23_02:
        record.user_id, record.group_id = message.user_id, message.group_id
    if record.fed_siblings_viable:  # When slurmctld offers a job again, it rebuilds the description.
        clear_controller_defaults(record)
    if NO_VAL in (record.user_id, record.group_id):
        return Rejected(Refusal.USER_ID_MISSING)
    if record.array_inx or not (record.script or record.alloc_resp_port):
        return Rejected(Refusal.NOT_SUPPORTED)
    record.job_id, record.dependency = NO_VAL, None
    record.resp_host, host = message.resp_host or record.resp_host, message.submit_host or record.alloc_node
    version = next(filter(is_supported, (message.submit_proto_ver, message.data_version, context.version)))
    user = replace(context, uid=record.user_id, gid=record.group_id, version=version, peer=("", 0), submit_host=host)
    if record.nice < NICE_OFFSET and not is_operator(context.cluster, record.user_id):  # The origin allowed it.
        record.nice = NO_VAL
    if _is_rejected_by_plugins(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, user, plugins):
        return _PLUGIN_REJECTION
    call = submission.submit(record, user) if record.script else allocations.allocate(record, user)
    if not isinstance(call, ManagerCall) or not isinstance(call.command, c.SubmitJob):
        return call if isinstance(call, Rejected) else Rejected(Refusal.INTERNAL)
    if call.command.spec.burst_buffer:
        return Rejected(Refusal.NOT_SUPPORTED, "a job with a burst buffer runs only at its origin cluster")
    command = without_fault_tolerance(call.command, record, user, "a job from another cluster")
    if isinstance(command, Rejected):
        return command
    return validation.validate_submission(context.cluster, command.with_(strict=True)) or command


def _build_sibling_update(
    message: wire.SiblingMessage, record: wire.JobDescription, context: Context, plugins: SubmitPluginRunner
) -> c.UpdateJob | Rejected:
    """Build the command that updates a sibling job, or return the rejection."""
    sanitize_record(record)
    record.job_id_str, record.user_id, record.group_id = str(_job_id(message)), NO_VAL, NO_VAL
    # Only the origin handles a job's dependencies and its choice of clusters.
    record.dependency = record.clusters = record.cluster_features = None
    user = replace(context, uid=message.req_uid, peer=("", 0))
    if _is_rejected_by_plugins(MessageType.REQUEST_UPDATE_JOB, record, user, plugins):
        return _PLUGIN_REJECTION
    call = control.update(record, user)
    if not isinstance(call, ManagerCall) or not isinstance(call.command, c.UpdateJob):
        return call if isinstance(call, Rejected) else Rejected(Refusal.INTERNAL)
    return call.command


def _is_rejected_by_plugins(
    msg_type: int, record: wire.JobDescription, context: Context, plugins: SubmitPluginRunner
) -> bool:
    """Run the job submit plugins on a sibling's submission or update; return whether they reject it."""
    return any(plugins(desc, job, context).code for desc, job in plugin_targets(msg_type, record, context))


def _parse_sync_entry(job: wire.JobInfo, own_id: int) -> messages.SiblingJobView:
    """Convert one job of a sibling's sync message to the core's record of the sibling's view."""
    return messages.SiblingJobView(
        _job_id(job),
        _base_job_state(job.job_state),
        is_completing=bool(job.job_state & JobStateFlag.COMPLETING),
        # slurmctld still lists a sibling as active after withdrawing a held job from it.
        is_offered=bool(job.fed_siblings_active & cluster_bit(own_id) and job.priority and not job.dependency),
        restarts=job.restart_cnt,
        start_s=job.start_time,
        exit_status=job.exit_code,
    )


def _base_job_state(number: int) -> JobState:
    """Convert a Slurm job state to a `JobState` without flags, clamping unknown values to the last."""
    return JobState(min(number & JOB_STATE_BASE, max(JobState)))


def _job_id(record: wire.SiblingMessage | wire.DependencyMessage | wire.DependencyUpdate | wire.JobInfo) -> int:
    """Return a record's job ID, which is in `step_id` from 25.11 on."""
    return record.job_id or record.step_id.job_id
