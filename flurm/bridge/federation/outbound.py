"""Conversion of queued sibling messages to the wire messages that slurmctld would send.

`context.version` is the protocol version of the connection.
"""

from flurm.bridge.context import Context
from flurm.bridge.federation.dependencies import dependencies_to_wire
from flurm.bridge.federation.descriptions import build_job_description, build_partial_description
from flurm.bridge.replies import errno_for
from flurm.core.federation import outbox, sync
from flurm.core.federation.outbox import federation_of
from flurm.core.jobs.dependencies import format_dependencies
from flurm.core.records import federation_messages as messages
from flurm.core.records.cluster import Cluster
from flurm.core.records.federation import FederationPhase, cluster_bit
from flurm.core.records.federation_messages import OutboxEntry
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import (
    ALLOC_SID_ADMIN_HOLD,
    ALLOC_SID_USER_HOLD,
    NO_VAL,
    KillFlag,
    MessageType,
    ShowFlag,
)
from protocol.schema import Record
from protocol.siblings import SiblingBatchItem, SiblingMessageType

UNBATCHED_TYPES = (MessageType.REQUEST_SIB_JOB_LOCK, MessageType.REQUEST_SIB_JOB_UNLOCK)
"""Message types that are never sent in a batch."""


def build_sibling_item(queued: OutboxEntry, sibling: int, context: Context) -> SiblingBatchItem | None:
    """Convert a message queued for a federation sibling to its RPC, or return None if it is obsolete.

    `sibling` is the recipient's cluster ID. Errors of `context.read_blob`, which loads job scripts, propagate.
    """
    payload, own_id = queued.message, federation_of(context.cluster).own
    message = wire.SiblingMessage(job_id=payload.job_id, step_id=_whole_job_step_id(payload.job_id), cluster_id=own_id)
    match payload:
        case messages.LockJob() | messages.UnlockJob():
            message.start_time = queued.number
            return SiblingBatchItem(UNBATCHED_TYPES[isinstance(payload, messages.UnlockJob)], message)
        case messages.RemoteDependencies():
            return SiblingBatchItem(MessageType.REQUEST_SEND_DEP, _build_dependency_request(payload), queued.number)
        case messages.DependencyUpdate():
            update = wire.DependencyUpdate(
                dependencies_to_wire(payload.dependencies, own_id), payload.job_id, _whole_job_step_id(payload.job_id)
            )
            return SiblingBatchItem(MessageType.REQUEST_UPDATE_ORIGIN_DEP, update, queued.number)
        case messages.OfferJob() | messages.UpdateCopy():
            job = context.cluster.jobs.get(payload.job_id)
            if job is None or not _should_send(sibling, job, payload):
                return None
            message.fed_siblings = _viable_siblings_for(sibling, job, context.cluster)
            _fill_offer(message, job, context) if isinstance(payload, messages.OfferJob) else _fill_update(
                message, job, payload, context
            )
        case messages.SiblingSignal():
            _fill_signal(message, payload, context)
        case messages.SiblingJobStarted():
            message.sib_msg_type, message.start_time = SiblingMessageType.START, payload.start_s
        case messages.SiblingJobEnded():
            message.sib_msg_type, message.start_time = SiblingMessageType.COMPLETE, payload.start_s or context.now_s
            message.job_state, message.return_code = int(payload.state), payload.exit_status
        case messages.OfferDeclined() | messages.CopyUpdated():
            is_declined = isinstance(payload, messages.OfferDeclined)
            message.sib_msg_type = (
                SiblingMessageType.SUBMIT_RESPONSE if is_declined else SiblingMessageType.UPDATE_RESPONSE
            )
            message.return_code = errno_for(payload.refusal) if payload.refusal else 0
    return SiblingBatchItem(MessageType.REQUEST_SIB_MSG, message, queued.number)


def build_sync_item(sibling: int, context: Context) -> SiblingBatchItem:
    """Build the list of all jobs shared with a sibling. It must be sent after all queued messages."""
    cluster, version = context.cluster, context.version
    jobs = sync.jobs_shared_with(cluster, sibling)
    listing = context.response_cache.encode_jobs(
        cluster, jobs, version, ShowFlag.ALL, context.now_s, 0, context.names.user
    )
    message = wire.SiblingMessage(
        data_type=MessageType.RESPONSE_JOB_INFO,
        data_version=version,
        sib_msg_type=SiblingMessageType.SYNC,
        start_time=context.now_s,
    )
    prefix = encode_body(MessageType.REQUEST_SIB_MSG, message, version)[:-2]
    return SiblingBatchItem(MessageType.REQUEST_SIB_MSG, prefix + b"\0\1" + listing, cluster.last_sibling_message)


def _should_send(sibling: int, job: Job, payload: messages.OfferJob | messages.UpdateCopy) -> bool:
    """Return whether a job offer or update still applies to a sibling.

    A slurmctld that is offered a job again discards its existing copy, even a running one.
    """
    fed = job.federation
    if fed is None or job.state.is_finished or not fed.active & cluster_bit(sibling):
        return False
    return isinstance(payload, messages.UpdateCopy) or (
        fed.phase in (FederationPhase.OFFERED, FederationPhase.LENT) and fed.holder != sibling
    )


def _viable_siblings_for(sibling: int, job: Job, cluster: Cluster) -> int:
    """Return the mask of viable siblings to send with a job.

    Third clusters are hidden from a slurmctld. Without the origin, it would negotiate with them over starting the job.
    """
    viable, both = outbox.fed_state_of(job).viable, cluster_bit(sibling) | cluster_bit(federation_of(cluster).own)
    return both if viable & ~both and not outbox.get_channel(cluster, sibling).last_received else viable


def _fill_offer(message: wire.SiblingMessage, job: Job, context: Context) -> None:
    """Fill in `message` as the submission of a sibling job."""
    spec, version = job.spec, context.version
    record = build_job_description(job, context.read_blob, federation_of(context.cluster).local_member.name, version)
    message.user_id, message.group_id = spec.user_id, spec.group_id
    message.resp_host, message.submit_host = record.resp_host, record.alloc_node
    if job.script.digest is None:
        message.submit_proto_ver = min(spec.protocol_version, version)
        _embed_request(
            message, SiblingMessageType.SUBMIT_INTERACTIVE, MessageType.REQUEST_RESOURCE_ALLOCATION, record, version
        )
    else:
        message.submit_proto_ver = version
        _embed_request(message, SiblingMessageType.SUBMIT_BATCH, MessageType.REQUEST_SUBMIT_BATCH_JOB, record, version)


def _fill_update(message: wire.SiblingMessage, job: Job, payload: messages.UpdateCopy, context: Context) -> None:
    """Fill in `message` as an update of a sibling job."""
    record = build_partial_description(job, payload.fields, context.version)
    record.fed_siblings_viable, message.req_uid = message.fed_siblings, payload.user_id
    if payload.priority is not None:
        record.priority = payload.priority
    if payload.priority == 0:
        record.alloc_sid = ALLOC_SID_ADMIN_HOLD if job.hold == "admin" else ALLOC_SID_USER_HOLD
    _embed_request(message, SiblingMessageType.UPDATE, MessageType.REQUEST_UPDATE_JOB, record, context.version)


def _fill_signal(message: wire.SiblingMessage, payload: messages.SiblingSignal, context: Context) -> None:
    """Fill in `message` as a request that a federation sibling signal or cancel a job."""
    flags = (
        KillFlag.JOB_BATCH * payload.batch_only
        | KillFlag.FULL_JOB * payload.whole_job
        | KillFlag.STEPS_ONLY * payload.steps_only
        | KillFlag.FED_REQUEUE * payload.requeues
    )
    record, message.req_uid = (
        wire.KillStep(_whole_job_step_id(payload.job_id), signal=payload.signal, flags=flags),
        payload.user_id,
    )
    _embed_request(message, SiblingMessageType.CANCEL, MessageType.REQUEST_CANCEL_JOB_STEP, record, context.version)


def _build_dependency_request(payload: messages.RemoteDependencies) -> wire.DependencyMessage:
    """Build the REQUEST_SEND_DEP that asks a federation sibling to evaluate a job's dependencies."""
    return wire.DependencyMessage(
        array_task_id=NO_VAL,
        dependency=format_dependencies(payload.dependencies) or "",
        job_id=payload.job_id,
        job_name=payload.name,
        step_id=_whole_job_step_id(payload.job_id),
        user_id=payload.user_id,
    )


def _embed_request(
    message: wire.SiblingMessage, kind: SiblingMessageType, msg_type: int, record: Record, version: int
) -> None:
    """Embed `record` in a sibling message as its data."""
    message.sib_msg_type, message.data_type, message.data_version = kind, msg_type, version
    message.has_data, message.data = 1, record


def _whole_job_step_id(job_id: int) -> wire.StepId:
    """Build a `StepId` that selects a job as a whole, with step and component set to NO_VAL."""
    return wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
