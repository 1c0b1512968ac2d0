"""Allocations without a script: what `salloc` asks for, and `srun` outside of a job."""

from __future__ import annotations

from flurm.bridge import releases
from flurm.bridge.calls import Answer, Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.jobs.asked import dependencies_of
from flurm.bridge.jobs.submission import request_of
from flurm.bridge.replies import number
from flurm.bridge.shown.steps import allocation
from flurm.core.commands import KillJob, SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.places.placement import NODES_UNAVAILABLE
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.jobs import X11, Job
from protocol import messages as wire
from protocol.constants import NO_VAL, SELECT_CONS_TRES, MessageType
from protocol.errno import Errno

__all__ = ["allocate", "answer", "is_decided", "withdrawal"]

_WHY_NOT_YET = {
    Reason.PARTITION_CONFIG: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_NODE_LIMIT: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.PARTITION_TIME_LIMIT: Errno.ESLURM_REQUESTED_PART_CONFIG_UNAVAILABLE,
    Reason.NODE_NOT_AVAIL: Errno.ESLURM_NODE_NOT_AVAIL,
}
"""What whoever waits is told first; of all other reasons nothing."""


def allocate(record: wire.JobDescription, context: Context) -> Mapped:
    """REQUEST_RESOURCE_ALLOCATION."""
    request = request_of(record, context)
    if isinstance(request, Rejected):
        return request
    if record.array_inx:
        return Rejected(Refusal.INVALID_ARRAY)
    if record.x11 and "x11" not in context.config.prolog_flags:
        return Rejected(Refusal.X11_NOT_AVAIL)
    dependencies = dependencies_of(record)
    if isinstance(dependencies, Rejected):
        return dependencies
    spec, script = request
    if record.x11:
        spec = spec.with_(
            x11=X11(record.x11, record.x11_magic_cookie or "", record.x11_target or "", record.x11_target_port)
        )
    return for_jobs(
        SubmitJob(
            now_s=context.now_s,
            spec=spec.with_(response_host=context.peer[0] or record.resp_host, notice_port=record.other_port),
            script=script,
            dependencies=dependencies or (),
            hold=record.priority == 0,
            strict=releases.refuses_what_never_fits(context.version),
        )
    )


def is_decided(job: Job | None) -> bool:
    """Whether the scheduler has looked at a new job."""
    return job is None or job.state is not JobState.PENDING or job.reason is not Reason.NONE


def withdrawal(job_id: int, context: Context) -> KillJob | None:
    """What takes a job back that was not to wait (--immediate) and would have to; None where it stays."""
    job = context.cluster.jobs.get(job_id)
    if job is None or job.state is not JobState.PENDING or not job.spec.immediate:
        return None
    return KillJob(now_s=context.now_s, user_id=job.spec.user_id, target=Target(job.id))


def answer(job_id: int, context: Context, message: str | None = None) -> Answer:
    """What whoever asks gets at once: the allocation, or the number of the job that he has to wait for."""
    job = context.cluster.jobs.get(job_id)
    if job is None or job.state.is_finished:
        return number(Errno.ESLURM_ALREADY_DONE)
    if job.state is JobState.RUNNING:
        record = allocation(job, context.names)
        record.job_submit_user_msg = message
        return MessageType.RESPONSE_RESOURCE_ALLOCATION, record
    unavailable = job.reason_text == NODES_UNAVAILABLE
    code = Errno.ESLURM_NODE_NOT_AVAIL if unavailable else _WHY_NOT_YET.get(job.reason, 0)
    return MessageType.RESPONSE_RESOURCE_ALLOCATION, wire.Allocation(
        job_id=job.id,
        step_id=wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL),
        error_code=int(code),
        job_submit_user_msg=message,
        partition=job.partition,
        select_jobinfo=SELECT_CONS_TRES,
        uid=job.spec.user_id,
        gid=job.spec.group_id,
    )
