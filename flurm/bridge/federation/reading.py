"""A sibling's messages as words. `context` is of the connection, on which root or SlurmUser speaks.

A copy is submitted, and changed, as if its user had asked this cluster: its plugins, limits and partitions decide.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from flurm.bridge.calls import Call
from flurm.bridge.context import Context
from flurm.bridge.federation.dependencies import asked_in, verdicts_in
from flurm.bridge.federation.descriptions import as_asked
from flurm.bridge.jobs import allocations, control, submission
from flurm.bridge.jobs.asked import NAME
from flurm.bridge.jobs.hooked import to_look_at
from flurm.bridge.jobs.hooks import Verdict
from flurm.bridge.readable import make_readable
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.federation.post import federation_of
from flurm.core.jobs import acceptance
from flurm.core.outcome import is_operator
from flurm.core.records import letters as said
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.ties import bit
from protocol import messages as wire
from protocol.constants import JOB_STATE_BASE, NICE_OFFSET, NO_VAL, JobStateFlag, KillFlag, MessageType
from protocol.siblings import Item, SiblingKind
from protocol.versions import Version, is_supported

__all__ = ["Plugins", "word_of"]

Plugins = Callable[[wire.JobDescription, Job | None, Context], Verdict]
"""Has the site's job submit plugins look at a description."""
_BY_A_PLUGIN = Rejected(Refusal.ACCESS_DENIED)


def word_of(item: Item, context: Context, plugins: Plugins) -> tuple[int, c.Heard] | None:
    """The number of its letter and what it says; None for what siblings do not say."""
    body = item.body
    word: c.Heard | None = None
    if isinstance(body, wire.DependencyMessage):
        make_readable(body)
        word = said.Awaits(_job_id(body), body.user_id, (body.job_name or "")[:NAME], asked_in(body.dependency))
    elif isinstance(body, wire.DependencyUpdate):
        word = said.Verdicts(_job_id(body), verdicts_in(body.depend_list))
    elif isinstance(body, wire.SiblingMessage) and item.msg_type == MessageType.REQUEST_SIB_MSG:
        word = _said_in(body, context, plugins)
    elif isinstance(body, wire.SiblingMessage):
        kind = said.Lock if item.msg_type == MessageType.REQUEST_SIB_JOB_LOCK else said.Unlock
        return max(body.start_time, 0), kind(_job_id(body))
    return None if word is None else (item.serial, word)


def _said_in(message: wire.SiblingMessage, context: Context, plugins: Plugins) -> c.Heard | None:
    job_id, start_s, code = _job_id(message), message.start_time, message.return_code
    match message.sib_msg_type, message.data:
        case SiblingKind.SUBMIT_BATCH | SiblingKind.SUBMIT_INTERACTIVE, wire.JobDescription() as record:
            return c.Offered(job_id, _copy(message, record, context, plugins), message.fed_siblings, record.restart_cnt)
        case SiblingKind.UPDATE, wire.JobDescription() as record:
            return c.Updated(job_id, _change(message, record, context, plugins), record.fed_siblings_viable)
        case SiblingKind.SUBMIT_RESPONSE, _ if code:
            return said.Declined(job_id)
        case SiblingKind.UPDATE_RESPONSE, _:
            return said.Amended(job_id, Refusal.UNSPECIFIED if code else None)
        case SiblingKind.START, _:
            return said.Started(job_id, start_s)
        case SiblingKind.COMPLETE, _:
            return said.Ended(job_id, _state(message.job_state), code, start_s)
        case SiblingKind.CANCEL, wire.KillStep() as kill:
            ways = KillFlag.JOB_BATCH, KillFlag.FULL_JOB, KillFlag.STEPS_ONLY, KillFlag.FED_REQUEUE
            return said.Signal(kill.step_id.job_id, message.req_uid, kill.signal, *(bool(kill.flags & e) for e in ways))
        case SiblingKind.REQUEUE, wire.RequeueJob() as again:
            is_special = bool(again.flags & JobStateFlag.SPECIAL_EXIT)
            return said.Requeue(job_id, is_special or bool(again.flags & JobStateFlag.REQUEUE_HOLD), is_special)
        case SiblingKind.SYNC, wire.JobInfoResponse() as listing:
            own, known = federation_of(context.cluster).own, context.cluster.jobs
            return said.Sync(start_s, tuple(_sighting(each, own) for each in listing.jobs if _job_id(each) in known))
    return None


def _copy(
    message: wire.SiblingMessage, record: wire.JobDescription, context: Context, plugins: Plugins
) -> c.SubmitJob | Rejected:
    """A slurmctld passes on the very bytes that it has got from the client, beside what it has found out itself."""
    make_readable(record)
    if context.version >= Version.V23_02:
        record.user_id, record.group_id = message.user_id, message.group_id
    if record.fed_siblings_viable:  # not so when it offers a job anew
        as_asked(record)
    if NO_VAL in (record.user_id, record.group_id):
        return Rejected(Refusal.USER_ID_MISSING)
    if record.array_inx or not (record.script or record.alloc_resp_port):
        return Rejected(Refusal.NOT_SUPPORTED)
    record.job_id, record.dependency = NO_VAL, None
    record.resp_host, host = message.resp_host or record.resp_host, message.submit_host or record.alloc_node
    version = next(filter(is_supported, (message.submit_proto_ver, message.data_version, context.version)))
    user = replace(context, uid=record.user_id, gid=record.group_id, version=version, peer=("", 0), submit_host=host)
    if record.nice < NICE_OFFSET and not is_operator(context.cluster, record.user_id):  # its origin has granted that
        record.nice = NO_VAL
    if _is_objected_to(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, user, plugins):
        return _BY_A_PLUGIN
    call = submission.submit(record, user) if record.script else allocations.allocate(record, user)
    if not isinstance(call, Call) or not isinstance(call.command, c.SubmitJob):
        return call if isinstance(call, Rejected) else Rejected(Refusal.INTERNAL)
    if call.command.spec.burst_buffer:
        return Rejected(Refusal.NOT_SUPPORTED, "a job with a burst buffer runs only at its origin cluster")
    return acceptance.check(context.cluster, call.command.with_(strict=True)) or call.command


def _change(
    message: wire.SiblingMessage, record: wire.JobDescription, context: Context, plugins: Plugins
) -> c.UpdateJob | Rejected:
    """Where the job may go, and what it waits for, is the origin's matter."""
    make_readable(record)
    record.job_id_str, record.user_id, record.group_id = str(_job_id(message)), NO_VAL, NO_VAL
    record.dependency = record.clusters = record.cluster_features = None
    user = replace(context, uid=message.req_uid, peer=("", 0))
    if _is_objected_to(MessageType.REQUEST_UPDATE_JOB, record, user, plugins):
        return _BY_A_PLUGIN
    call = control.update(record, user)
    if not isinstance(call, Call) or not isinstance(call.command, c.UpdateJob):
        return call if isinstance(call, Rejected) else Rejected(Refusal.INTERNAL)
    return call.command


def _is_objected_to(msg_type: int, record: wire.JobDescription, context: Context, plugins: Plugins) -> bool:
    return any(plugins(each, job, context).code for each, job in to_look_at(msg_type, record, context))


def _sighting(job: wire.JobInfo, own: int) -> said.Sighting:
    """A slurmctld goes on to call those siblings active from which it has taken a job that is held."""
    return said.Sighting(
        _job_id(job),
        _state(job.job_state),
        is_completing=bool(job.job_state & JobStateFlag.COMPLETING),
        is_offered=bool(job.fed_siblings_active & bit(own) and job.priority and not job.dependency),
        restarts=job.restart_cnt,
        start_s=job.start_time,
        exit_status=job.exit_code,
    )


def _state(number: int) -> JobState:
    return JobState(min(number & JOB_STATE_BASE, max(JobState)))


def _job_id(record: wire.SiblingMessage | wire.DependencyMessage | wire.DependencyUpdate | wire.JobInfo) -> int:
    """From 25.11 on it stands in a step's id."""
    return record.job_id or record.step_id.job_id
