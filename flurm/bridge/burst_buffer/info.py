"""The response for `scontrol show burst`: settings, pools, buffers and usage per user."""

from collections import Counter

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.burst_buffer.stages import buffer_of
from flurm.core.outcome import is_operator
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import NO_VAL, BurstBufferFlag, BurstBufferState, MessageType, PrivateData


def burst_buffer_info(request: object, context: Context) -> RpcResponse:
    """Handle REQUEST_BURST_BUFFER_INFO. If buffers or jobs are private, users see only their own."""
    cluster, settings = context.cluster, context.cluster.settings.buffers
    if settings is None:
        return MessageType.RESPONSE_BURST_BUFFER_INFO, wire.BurstBufferInfoResponse()
    jobs = [cluster.jobs[job_id] for job_id in sorted(cluster.buffers, reverse=True)]
    if (settings.is_private and not is_operator(cluster, context.uid)) or authorization.is_hidden_from_caller(
        context, PrivateData.JOBS
    ):
        jobs = [job for job in jobs if context.owns(job)]
    used = Counter[int]()
    for job in jobs:
        used[job.spec.user_id] += buffer_of(job).size
    flags = (
        BurstBufferFlag.PRIVATE_DATA * settings.is_private
        | BurstBufferFlag.TEARDOWN_FAILURE * settings.tears_down_failures
    )
    record = wire.BurstBufferInfo(
        name="lua",
        allow_users=",".join(settings.allowed_users) or None,
        deny_users=",".join(settings.denied_users) or None,
        flags=int(flags or BurstBufferFlag.DISABLE_PERSISTENT),
        granularity=1,
        pool=[
            wire.BurstBufferInfoResponsePool(
                pool.name, pool.total, pool.granularity, min(pool.unavailable_bytes, pool.total), pool.used
            )
            for pool in cluster.pools.known or ()
        ],
        poll_interval=settings.poll_s,
        other_timeout=settings.other_s,
        stage_in_timeout=settings.stage_in_s,
        stage_out_timeout=settings.stage_out_s,
        validate_timeout=settings.validate_s,
        buffers=list(map(_buffer_to_wire, jobs)),
        use=[wire.BurstBufferInfoResponseUse(size, uid) for uid, size in sorted(used.items()) if size],
    )
    return MessageType.RESPONSE_BURST_BUFFER_INFO, wire.BurstBufferInfoResponse([record])


def _buffer_to_wire(job: Job) -> wire.BurstBufferInfoResponseBuffers:
    """Build the `scontrol show burst` record of a job's burst buffer."""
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
