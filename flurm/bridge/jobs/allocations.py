"""Allocations without a script: what `salloc` asks for, and `srun` outside of a job."""

from __future__ import annotations

from flurm.bridge.calls import Answer, Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.jobs.from_afar import other_cluster, with_the_way
from flurm.bridge.jobs.submission import in_parts, without_script
from flurm.bridge.replies import number
from flurm.bridge.shown.steps import Names, allocation
from flurm.config.records import Config
from flurm.core.commands import KillJob, SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.places.placement import NODES_UNAVAILABLE
from flurm.core.records.buffers import Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.jobs import X11, Job
from protocol import messages as wire
from protocol.constants import NO_VAL, SELECT_CONS_TRES, MessageType
from protocol.errno import Errno

__all__ = ["allocate", "allocate_het_job", "answer", "is_decided", "told", "why_not_at_once", "withdrawal"]

_WHY_NOT_YET = {
    Reason.PARTITION_CONFIG: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_NODE_LIMIT: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_TIME_LIMIT: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_DOWN: Errno.ESLURM_PARTITION_DOWN,
    Reason.RESERVATION: Errno.ESLURM_RESERVATION_NOT_USABLE,
    Reason.NODE_NOT_AVAIL: Errno.ESLURM_NODE_NOT_AVAIL,
    Reason.HELD_USER: Errno.ESLURM_JOB_HELD,
    Reason.HELD_ADMIN: Errno.ESLURM_JOB_HELD,
}
"""What whoever waits is told first; of all other reasons nothing."""
_WHY_NOT_AT_ONCE = {
    Reason.DEPENDENCY: Errno.ESLURM_DEPENDENCY,
    Reason.LIMIT: Errno.ESLURM_ACCOUNTING_POLICY,
    Reason.NONE: Errno.ESLURM_NODES_BUSY,
    Reason.PRIORITY: Errno.ESLURM_NODES_BUSY,
    Reason.RESOURCES: Errno.ESLURM_NODES_BUSY,
}
"""What he is told besides who would not wait."""


def allocate(record: wire.JobDescription, context: Context) -> Mapped:
    """REQUEST_RESOURCE_ALLOCATION."""
    command = _command_of(record, context)
    return command if isinstance(command, Rejected) else for_jobs(command)


def allocate_het_job(record: wire.JobDescriptionList, context: Context) -> Mapped:
    """REQUEST_HET_JOB_ALLOCATION."""
    return in_parts(record, context, _command_of, _command_of)


def _command_of(record: wire.JobDescription, context: Context) -> SubmitJob | Rejected:
    command = without_script(record, context)
    if isinstance(command, Rejected):
        return command
    if record.array_inx:
        return Rejected(Refusal.INVALID_ARRAY)
    if record.x11 and "x11" not in context.config.prolog_flags:
        return Rejected(Refusal.X11_NOT_AVAIL)
    spec = command.spec.with_(response_host=context.peer[0] or record.resp_host or "", notice_port=record.other_port)
    spec = spec.with_(origin_cluster=other_cluster(record.origin_cluster, context.cluster))
    x11 = X11(record.x11, record.x11_magic_cookie or "", record.x11_target or "", record.x11_target_port)
    return command.with_(spec=spec.with_(x11=x11) if record.x11 else spec)


def is_decided(job: Job | None) -> bool:
    """Whether the scheduler has looked at a new job."""
    return job is None or job.state is not JobState.PENDING or job.reason is not Reason.NONE


def withdrawal(job_id: int, context: Context) -> KillJob | None:
    """What takes a job back that was not to wait (--immediate) and would have to; None where it stays."""
    job = context.cluster.jobs.get(job_id)
    if job is None or job.state is not JobState.PENDING or not job.spec.immediate:
        return None
    return KillJob(now_s=context.now_s, user_id=job.spec.user_id, target=Target(job.id))


def why_not_at_once(job: Job) -> Errno:
    """What a job is refused with that was not to wait: busy nodes only where they are the reason."""
    return _why_not_yet(job) or _WHY_NOT_AT_ONCE.get(job.reason, Errno.ESLURM_CAN_NOT_START_IMMEDIATELY)


def answer(job_id: int, context: Context, message: str | None = None) -> Answer:
    """What whoever asks gets at once: the allocation, or the number of the job that he has to wait for."""
    job = context.cluster.jobs.get(job_id)
    if job is None or job.state.is_finished:
        return number(Errno.ESLURM_ALREADY_DONE)
    return told(context.cluster, job, context.names, context.config, message)


def told(cluster: Cluster, job: Job, names: Names, config: Config, message: str | None = None) -> Answer:
    """The message about a job, or about all parts of a heterogeneous one."""
    parts = cluster.parts_of(job)
    waits = parts[0].buffer_stage is Stage.PRE_RUN  # for the variables that tell where its buffer is
    records = [_waiting(e) if waits or e.state is JobState.PENDING else allocation(cluster, e, names) for e in parts]
    if job.spec.origin_cluster and records[0].node_list:
        records = [with_the_way(one, each, cluster, config) for one, each in zip(records, parts, strict=True)]
    records[0].job_submit_user_msg = message
    if job.parts:
        return MessageType.RESPONSE_HET_JOB_ALLOCATION, wire.AllocationList(records)
    return MessageType.RESPONSE_RESOURCE_ALLOCATION, records[0]


def _why_not_yet(job: Job) -> Errno | None:
    return Errno.ESLURM_NODE_NOT_AVAIL if job.reason_text == NODES_UNAVAILABLE else _WHY_NOT_YET.get(job.reason)


def _waiting(job: Job) -> wire.Allocation:
    return wire.Allocation(
        job_id=job.id,
        step_id=wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL),
        error_code=int(_why_not_yet(job) or 0),
        partition=job.partition,
        select_jobinfo=SELECT_CONS_TRES,
        uid=job.spec.user_id,
        gid=job.spec.group_id,
    )
