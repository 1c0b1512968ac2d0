"""Move a job's burst buffer through its stages by calling burst_buffer.lua."""

from collections.abc import Iterable
from typing import NamedTuple

from flurm.core.burst_buffer import pools
from flurm.core.commands import PendingUpdate
from flurm.core.jobs import arrays
from flurm.core.outcome import Outcome
from flurm.core.records.bits import bit_indexes
from flurm.core.records.burst_buffer import BufferFunction, BufferStage, BurstBuffer, BurstBufferSettings
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job
from flurm.core.scripts.prolog_epilog import queue_program, remove_program


class CallSpec(NamedTuple):
    """The stage, timeout setting and successor of a burst_buffer.lua function."""

    stage: BufferStage
    timeout_field: str
    next_function: BufferFunction | None


CALLS = {
    BufferFunction.SETUP: CallSpec(BufferStage.STAGING_IN, "other_s", BufferFunction.DATA_IN),
    BufferFunction.DATA_IN: CallSpec(BufferStage.STAGING_IN, "stage_in_s", BufferFunction.TEST_DATA_IN),
    BufferFunction.TEST_DATA_IN: CallSpec(BufferStage.STAGING_IN, "stage_in_s", BufferFunction.REAL_SIZE),
    BufferFunction.REAL_SIZE: CallSpec(BufferStage.STAGING_IN, "stage_in_s", None),
    BufferFunction.PATHS: CallSpec(BufferStage.PRE_RUN, "other_s", BufferFunction.PRE_RUN),
    BufferFunction.PRE_RUN: CallSpec(BufferStage.PRE_RUN, "other_s", None),
    BufferFunction.POST_RUN: CallSpec(BufferStage.POST_RUN, "other_s", BufferFunction.DATA_OUT),
    BufferFunction.DATA_OUT: CallSpec(BufferStage.STAGING_OUT, "stage_out_s", BufferFunction.TEST_DATA_OUT),
    BufferFunction.TEST_DATA_OUT: CallSpec(BufferStage.STAGING_OUT, "stage_out_s", BufferFunction.TEARDOWN),
    BufferFunction.TEARDOWN: CallSpec(BufferStage.TEARDOWN, "other_s", None),
}


def get_buffer_settings(cluster: Cluster) -> BurstBufferSettings:
    """Return the burst buffer settings, or defaults for remaining buffers if the feature was disabled."""
    return cluster.settings.buffers or BurstBufferSettings()


def call_timeout_s(cluster: Cluster, function: BufferFunction) -> int:
    """Return the timeout of a burst_buffer.lua function, or 0 for no limit."""
    return int(getattr(get_buffer_settings(cluster), CALLS[function].timeout_field))


def buffer_of(job: Job) -> BurstBuffer:
    """Return the job's burst buffer, which must exist."""
    assert job.buffer is not None
    return job.buffer


def with_buffer(job: Job, **changes: object) -> Job:
    """Return the job with the given burst buffer fields replaced."""
    return job.with_(buffer=buffer_of(job).with_(**changes))


def queue_call(cluster: Cluster, job: Job, function: BufferFunction, now_s: int) -> Cluster:
    """Queue a burst_buffer.lua call for a job, killing any call in progress, and store the job."""
    buffer = buffer_of(job)
    if function is not buffer.function or buffer.has_failed:
        buffer = buffer.with_(since_s=now_s, tries=0)
    cluster = remove_program(cluster, buffer.run)
    buffer = buffer.with_(stage=CALLS[function].stage, function=function, run=cluster.next_program, retry_s=0)
    job = job.with_(buffer=buffer)
    cluster = queue_program(
        cluster, function.value, (function.value,), now_s, job=job, limit_s=call_timeout_s(cluster, function)
    )
    return put_job(cluster, job).with_(jobs_changed_s=now_s)


def discard_buffer(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Tear down a job's burst buffer without staging out its data."""
    return queue_call(cluster, with_buffer(job, in_hurry=True), BufferFunction.TEARDOWN, now_s)


def start_stage_ins(cluster: Cluster, pending_updates: Iterable[PendingUpdate], now_s: int) -> Cluster:
    """Start burst buffer stage-in for the jobs that the scheduler admitted, if space is still free."""
    for job_id in (update.job_id for update in pending_updates if update.reason is Reason.BURST_BUFFER_STAGE_IN):
        job = cluster.jobs.get(job_id)
        if job is None or job.spec.buffer_bytes is None or job.id in cluster.buffers:
            continue
        if job.is_pending and job.priority:
            cluster = _start_stage_in(cluster, job, now_s)
    return cluster


def _start_stage_in(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Create a job's burst buffer and call slurm_bb_setup.

    Each array task gets its own buffer and job record.
    """
    tasks: Iterable[int | None] = bit_indexes(job.array.waiting) if job.array and job.array.task_id is None else (None,)
    for task_id in tasks:
        current = cluster.jobs[job.id]
        if not pools.can_stage_in(cluster, cluster.pools, current):
            return put_job(cluster, current.with_(reason=Reason.BURST_BUFFER_RESOURCES))
        cluster, task = (cluster, current) if task_id is None else arrays.split_task(cluster, current, task_id)
        previous, size = task.buffer or BurstBuffer(), pools.initial_size(cluster.pools, task.spec)
        buffer = BurstBuffer(
            size=size, created_s=now_s, pre_run_failures=previous.pre_run_failures, failures=previous.failures
        )
        updated_pools = pools.add_usage(cluster.pools, task.spec.buffer_pool, size)
        cluster = cluster.with_(pools=updated_pools, buffers=cluster.buffers.set(task.id, now_s))
        cluster = queue_call(cluster, task.with_(buffer=buffer), BufferFunction.SETUP, now_s)
    return cluster


def enter_pre_run(job: Job) -> Job:
    """Move a newly allocated job's burst buffer to pre-run, and mark the job CONFIGURING meanwhile."""
    job = with_buffer(job, stage=BufferStage.PRE_RUN)
    return job.with_(flags=job.flags | JobFlag.CONFIGURING, launch="prolog")


def propagate_changes(outcome: Outcome, now_s: int) -> Outcome:
    """Advance the burst buffers of the jobs that a command changed."""
    cluster = outcome.cluster
    for job_id in dict.fromkeys(cluster.changed_buffers):
        if job_id in cluster.buffers:
            cluster = _advance_buffer(cluster, cluster.jobs[job_id], now_s)
    return outcome._replace(cluster=cluster.with_(changed_buffers=()))


def _advance_buffer(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Start the burst buffer stage or call that the job's current state requires, if any."""
    buffer, is_running = buffer_of(job), job.state in (JobState.RUNNING, JobState.SUSPENDED)
    is_released = buffer.has_failed and job.state is JobState.PENDING and job.priority > 0
    match buffer.stage:
        case BufferStage.STAGING_IN | BufferStage.STAGED_IN if job.state.is_finished or is_released:
            return discard_buffer(cluster, job, now_s)
        case BufferStage.PRE_RUN if not is_running:
            return discard_buffer(cluster, job, now_s)
        case BufferStage.PRE_RUN if buffer.function is None and not job.awaits_power_up:
            return queue_call(cluster, job, BufferFunction.PATHS, now_s)
        case BufferStage.RUNNING | BufferStage.POST_RUN | BufferStage.STAGING_OUT if buffer.in_hurry and not is_running:
            return discard_buffer(cluster, job, now_s)
        case BufferStage.RUNNING if not is_running:
            job = with_buffer(job, stage=BufferStage.POST_RUN).with_(flags=job.flags | JobFlag.STAGE_OUT)
            return _advance_buffer(put_job(cluster, job), job, now_s)
        case BufferStage.POST_RUN if buffer.function is None and not job.completing:  # all writers have exited
            return queue_call(cluster, job, BufferFunction.POST_RUN, now_s)
        case BufferStage.POST_RUN | BufferStage.STAGING_OUT if is_released and buffer.function is not None:
            return queue_call(cluster, job, buffer.function, now_s)
    return cluster
