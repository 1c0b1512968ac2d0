"""scontrol show burst: the terms, the pools, and who has how much of them."""

from __future__ import annotations

from collections import Counter

from flurm.bridge import rights
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.core.buffers.stages import buffer_of
from flurm.core.outcome import is_operator
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import NO_VAL, BurstBufferFlag, BurstBufferState, MessageType, PrivateData

__all__ = ["info"]


def info(request: object, context: Context) -> Answer:
    """REQUEST_BURST_BUFFER_INFO. Where buffers or jobs are private, users see their own."""
    cluster, terms = context.cluster, context.cluster.settings.buffers
    if terms is None:
        return MessageType.RESPONSE_BURST_BUFFER_INFO, wire.BurstBufferInfoResponse()
    jobs = [cluster.jobs[job_id] for job_id in sorted(cluster.buffers, reverse=True)]
    if (terms.is_private and not is_operator(cluster, context.uid)) or rights.hides(context, PrivateData.JOBS):
        jobs = [job for job in jobs if job.spec.user_id == context.uid]
    used = Counter[int]()
    for job in jobs:
        used[job.spec.user_id] += buffer_of(job).size
    flags = (
        BurstBufferFlag.PRIVATE_DATA * terms.is_private | BurstBufferFlag.TEARDOWN_FAILURE * terms.tears_down_failures
    )
    shown = wire.BurstBufferInfo(
        name="lua",
        allow_users=",".join(terms.allowed_users) or None,
        deny_users=",".join(terms.denied_users) or None,
        flags=int(flags or BurstBufferFlag.DISABLE_PERSISTENT),
        granularity=1,
        pool=[
            wire.BurstBufferInfoResponsePool(
                each.name, each.total, each.granularity, min(each.taken, each.total), each.used
            )
            for each in cluster.pools.known or ()
        ],
        poll_interval=terms.poll_s,
        other_timeout=terms.other_s,
        stage_in_timeout=terms.stage_in_s,
        stage_out_timeout=terms.stage_out_s,
        validate_timeout=terms.validate_s,
        buffers=list(map(_buffer, jobs)),
        use=[wire.BurstBufferInfoResponseUse(size, uid) for uid, size in sorted(used.items()) if size],
    )
    return MessageType.RESPONSE_BURST_BUFFER_INFO, wire.BurstBufferInfoResponse([shown])


def _buffer(job: Job) -> wire.BurstBufferInfoResponseBuffers:
    buffer, spec, array = buffer_of(job), job.spec, job.array
    return wire.BurstBufferInfoResponseBuffers(
        account=spec.account,
        array_job_id=array.job_id if array else 0,
        array_task_id=NO_VAL if array is None or array.task_id is None else array.task_id,
        create_time=buffer.created_s,
        job_id=job.id,
        name__2=str(job.id),
        partition=job.partition,
        pool=spec.buffer_pool,
        qos=spec.qos,
        size=buffer.size,
        state=int(BurstBufferState[buffer.stage.name]),
        user_id=spec.user_id,
    )
