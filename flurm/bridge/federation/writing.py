"""Letters as the messages that a slurmctld would send. `context.version` is that of the connection."""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.bridge.federation.dependencies import listed
from flurm.bridge.federation.descriptions import changes_of, description_of
from flurm.bridge.replies import code_of
from flurm.core.federation import post, syncing
from flurm.core.federation.post import federation_of
from flurm.core.jobs.dependencies import describe
from flurm.core.records import letters as said
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.letters import Letter
from flurm.core.records.ties import Phase, bit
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
from protocol.siblings import Item, SiblingKind

__all__ = ["ALONE", "message_of", "sync_for"]

ALONE = (MessageType.REQUEST_SIB_JOB_LOCK, MessageType.REQUEST_SIB_JOB_UNLOCK)
"""These do not travel with others."""


def message_of(letter: Letter, sibling: int, context: Context) -> Item | None:
    """None where there is nothing to say any more. Raises as `context.read_blob` does."""
    word, own = letter.word, federation_of(context.cluster).own
    message = wire.SiblingMessage(job_id=word.job_id, step_id=_step(word.job_id), cluster_id=own)
    match word:
        case said.Lock() | said.Unlock():
            message.start_time = letter.number
            return Item(ALONE[isinstance(word, said.Unlock)], message)
        case said.Awaits():
            return Item(MessageType.REQUEST_SEND_DEP, _awaits(word), letter.number)
        case said.Verdicts():
            verdicts = wire.DependencyUpdate(listed(word.dependencies, own), word.job_id, _step(word.job_id))
            return Item(MessageType.REQUEST_UPDATE_ORIGIN_DEP, verdicts, letter.number)
        case said.Offer() | said.Amend():
            job = context.cluster.jobs.get(word.job_id)
            if job is None or not _is_for(sibling, job, word):
                return None
            message.fed_siblings = _viable_for(sibling, job, context.cluster)
            _offer(message, job, context) if isinstance(word, said.Offer) else _amend(message, job, word, context)
        case said.Signal():
            _signal(message, word, context)
        case said.Started():
            message.sib_msg_type, message.start_time = SiblingKind.START, word.start_s
        case said.Ended():
            message.sib_msg_type, message.start_time = SiblingKind.COMPLETE, word.start_s or context.now_s
            message.job_state, message.return_code = int(word.state), word.exit_status
        case said.Declined() | said.Amended():
            is_declined = isinstance(word, said.Declined)
            message.sib_msg_type = SiblingKind.SUBMIT_RESPONSE if is_declined else SiblingKind.UPDATE_RESPONSE
            message.return_code = code_of(word.refusal) if word.refusal else 0
    return Item(MessageType.REQUEST_SIB_MSG, message, letter.number)


def sync_for(sibling: int, context: Context) -> Item:
    """The list of all jobs that are shared with a sibling, which is to come behind all letters that there are."""
    cluster, version = context.cluster, context.version
    jobs = syncing.shared_with(cluster, sibling)
    listing = context.kept.some_jobs(cluster, jobs, version, ShowFlag.ALL, context.now_s, 0, context.names.user)
    message = wire.SiblingMessage(
        data_type=MessageType.RESPONSE_JOB_INFO,
        data_version=version,
        sib_msg_type=SiblingKind.SYNC,
        start_time=context.now_s,
    )
    up_to_has_data = encode_body(MessageType.REQUEST_SIB_MSG, message, version)[:-2]
    return Item(MessageType.REQUEST_SIB_MSG, up_to_has_data + b"\0\1" + listing, cluster.last_letter)


def _is_for(sibling: int, job: Job, word: said.Offer | said.Amend) -> bool:
    """A slurmctld that is offered a job once more forgets the one that it has, even one that runs."""
    tie = job.tie
    if tie is None or job.state.is_finished or not tie.active & bit(sibling):
        return False
    return isinstance(word, said.Amend) or (tie.phase in (Phase.OFFERED, Phase.LENT) and tie.holder != sibling)


def _viable_for(sibling: int, job: Job, cluster: Cluster) -> int:
    """A slurmctld is not told of third clusters: without the origin it would agree with them on who starts the job."""
    viable, both = post.tie_of(job).viable, bit(sibling) | bit(federation_of(cluster).own)
    return both if viable & ~both and not post.line_to(cluster, sibling).heard else viable


def _offer(message: wire.SiblingMessage, job: Job, context: Context) -> None:
    spec, version = job.spec, context.version
    record = description_of(job, context.read_blob, federation_of(context.cluster).here.name, version)
    message.user_id, message.group_id = spec.user_id, spec.group_id
    message.resp_host, message.submit_host = record.resp_host, record.alloc_node
    if job.script.digest is None:
        message.submit_proto_ver = min(spec.protocol_version, version)
        _enclose(message, SiblingKind.SUBMIT_INTERACTIVE, MessageType.REQUEST_RESOURCE_ALLOCATION, record, version)
    else:
        message.submit_proto_ver = version
        _enclose(message, SiblingKind.SUBMIT_BATCH, MessageType.REQUEST_SUBMIT_BATCH_JOB, record, version)


def _amend(message: wire.SiblingMessage, job: Job, word: said.Amend, context: Context) -> None:
    record = changes_of(job, word.fields, context.version)
    record.fed_siblings_viable, message.req_uid = message.fed_siblings, word.user_id
    if word.priority is not None:
        record.priority = word.priority
    if word.priority == 0:
        record.alloc_sid = ALLOC_SID_ADMIN_HOLD if job.hold == "admin" else ALLOC_SID_USER_HOLD
    _enclose(message, SiblingKind.UPDATE, MessageType.REQUEST_UPDATE_JOB, record, context.version)


def _signal(message: wire.SiblingMessage, word: said.Signal, context: Context) -> None:
    flags = (
        KillFlag.JOB_BATCH * word.batch_only
        | KillFlag.FULL_JOB * word.whole_job
        | KillFlag.STEPS_ONLY * word.steps_only
        | KillFlag.FED_REQUEUE * word.requeues
    )
    record, message.req_uid = wire.KillStep(_step(word.job_id), signal=word.signal, flags=flags), word.user_id
    _enclose(message, SiblingKind.CANCEL, MessageType.REQUEST_CANCEL_JOB_STEP, record, context.version)


def _awaits(word: said.Awaits) -> wire.DependencyMessage:
    return wire.DependencyMessage(
        array_task_id=NO_VAL,
        dependency=describe(word.dependencies) or "",
        job_id=word.job_id,
        job_name=word.name,
        step_id=_step(word.job_id),
        user_id=word.user_id,
    )


def _enclose(message: wire.SiblingMessage, kind: SiblingKind, msg_type: int, record: Record, version: int) -> None:
    message.sib_msg_type, message.data_type, message.data_version = kind, msg_type, version
    message.has_data, message.data = 1, record


def _step(job_id: int) -> wire.StepId:
    return wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
