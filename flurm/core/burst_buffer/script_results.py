"""Handle the results of burst_buffer.lua calls, and start periodic and retried calls."""

from flurm.core.burst_buffer import pools
from flurm.core.burst_buffer.stages import (
    CALLS,
    buffer_of,
    call_timeout_s,
    discard_buffer,
    get_buffer_settings,
    queue_call,
    with_buffer,
)
from flurm.core.commands import BufferCallDone, BurstBufferTick
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.burst_buffer import PLUGIN, BufferFunction, BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job
from flurm.core.records.triggers import TriggerKind
from flurm.core.scripts import mail
from flurm.core.scripts.prolog_epilog import queue_program, remove_program
from flurm.core.scripts.results import launch_if_ready
from flurm.core.scripts.trigger_events import record_trigger_event

POOL_POLL_INTERVAL_S = 30
MAX_TEARDOWN_ATTEMPTS, TEARDOWN_RETRY_DELAY_S = 3, 10
"""After this many failed teardowns, the buffer is considered released."""
MAX_PRE_RUN_FAILURES = 4
MAX_RECORDED_FAILURES = 8


def is_tick_due(cluster: Cluster, now_s: int) -> bool:
    """Return whether a periodic or retried burst_buffer.lua call is due."""
    return _is_pool_poll_due(cluster, now_s) or bool(_jobs_due_for_retry(cluster, now_s))


def _is_pool_poll_due(cluster: Cluster, now_s: int) -> bool:
    """Return whether to ask burst_buffer.lua for its pools: periodically and after a reconfigure."""
    pool_state = cluster.pools
    if cluster.settings.buffers is None or pool_state.run in cluster.programs:
        return False
    return (
        abs(now_s - pool_state.polled_s) >= POOL_POLL_INTERVAL_S or pool_state.polled_s < cluster.configured_s <= now_s
    )


def _jobs_due_for_retry(cluster: Cluster, now_s: int) -> list[int]:
    """Return the ids of jobs whose burst buffer call is due to be repeated."""
    return sorted(job_id for job_id in cluster.buffers if 0 < buffer_of(cluster.jobs[job_id]).retry_s <= now_s)


def tick(cluster: Cluster, command: BurstBufferTick) -> Outcome:
    """Start the pool queries, data transfer polls and teardown retries that are due."""
    now_s = command.now_s
    if _is_pool_poll_due(cluster, now_s):
        cluster = cluster.with_(pools=cluster.pools.with_(polled_s=now_s, run=cluster.next_program))
        name = BufferFunction.POOLS.value
        cluster = queue_program(cluster, name, (name,), now_s, limit_s=get_buffer_settings(cluster).other_s)
    for job_id in _jobs_due_for_retry(cluster, now_s):
        job = cluster.jobs[job_id]
        cluster = queue_call(cluster, job, buffer_of(job).function or BufferFunction.TEARDOWN, now_s)
    return Outcome(cluster)


def handle_call_done(cluster: Cluster, command: BufferCallDone) -> Outcome:
    """Process the result of a burst_buffer.lua call. Results of cancelled calls are ignored."""
    run = cluster.programs.get(command.id)
    if run is None:
        return Outcome(cluster)
    cluster, function, now_s = remove_program(cluster, run.id), BufferFunction(run.kind), command.now_s
    if run.job is None:
        return _handle_pools_result(cluster, command)
    job, cluster = cluster.jobs[run.job.id], cluster.with_(jobs_changed_s=now_s)
    if command.failure is not None:
        return _handle_failure(cluster, job, function, command.failure, now_s)
    if not command.is_busy:
        return _handle_success(cluster, job, function, command)
    if 0 < call_timeout_s(cluster, function) <= now_s - buffer_of(job).since_s:
        return _handle_failure(cluster, job, function, "Poll exceeded time limit", now_s)
    return Outcome(put_job(cluster, with_buffer(job, run=0, retry_s=now_s + get_buffer_settings(cluster).poll_s)))


def _handle_pools_result(cluster: Cluster, command: BufferCallDone) -> Outcome:
    """Update the pools from a slurm_bb_pools result. On failure, keep them and record a trigger event."""
    if command.failure is not None:
        return Outcome(record_trigger_event(cluster, TriggerKind.BURST_BUFFER))
    updated = pools.merge_reported(cluster, command.pools)
    if updated == cluster.pools:
        return Outcome(cluster)
    return Outcome(cluster.with_(pools=updated), effects=(ScheduleSoon(),))


def _handle_success(cluster: Cluster, job: Job, function: BufferFunction, command: BufferCallDone) -> Outcome:
    """Advance a job's burst buffer to the next call or stage after a successful call."""
    buffer, next_function, now_s = buffer_of(job), CALLS[function].next_function, command.now_s
    if function is BufferFunction.TEARDOWN:
        return _release_buffer(cluster, job, now_s)
    if function is BufferFunction.PRE_RUN:
        return launch_if_ready(cluster, with_buffer(job, stage=BufferStage.RUNNING, function=None, run=0), now_s)
    if next_function is None or (next_function is BufferFunction.REAL_SIZE and not buffer.size):
        size = max(buffer.size, command.size)
        cluster = cluster.with_(pools=pools.add_usage(cluster.pools, job.spec.buffer_pool, size - buffer.size))
        job = with_buffer(job, stage=BufferStage.STAGED_IN, function=None, run=0, size=size)
        return Outcome(put_job(cluster, job), effects=(ScheduleSoon(),))
    if function is BufferFunction.PATHS:
        job = with_buffer(job, variables=command.variables)
    if next_function is BufferFunction.TEARDOWN:
        job = job.with_(flags=job.flags & ~JobFlag.STAGE_OUT)
    return Outcome(queue_call(cluster, job, next_function, now_s))


def _release_buffer(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Mark a burst buffer complete and free its pool space. A pending job may then get a new buffer."""
    updated_pools = pools.add_usage(cluster.pools, job.spec.buffer_pool, -buffer_of(job).size)
    job = with_buffer(job, stage=BufferStage.COMPLETE, function=None, run=0, variables=())
    job = job.with_(flags=job.flags & ~JobFlag.STAGE_OUT)
    if job.state is JobState.PENDING and job.reason is Reason.BURST_BUFFER_STAGE_IN:
        job = job.with_(reason=Reason.BURST_BUFFER_RESOURCES)  # stage-in starts when the reason changes back
    cluster = put_job(cluster.with_(pools=updated_pools, buffers=cluster.buffers.delete(job.id)), job)
    return Outcome(mail.notify_stage_out(cluster, job, now_s), effects=(ScheduleSoon(),))


def _handle_failure(cluster: Cluster, job: Job, function: BufferFunction, failure: str, now_s: int) -> Outcome:
    """Record a failed burst buffer call, then retry the teardown, requeue the job or hold it.

    A pending job gets an administrator hold. Its buffer is kept for inspection unless the site configures teardown on
    failure.
    """
    cluster, buffer = record_trigger_event(cluster, TriggerKind.BURST_BUFFER), buffer_of(job)
    text = f"{PLUGIN}: {'teardown' if function is BufferFunction.TEARDOWN else function}: {failure}"
    job = with_buffer(job, run=0, failures=(*buffer.failures, (now_s, text))[:MAX_RECORDED_FAILURES])
    if buffer.stage is BufferStage.PRE_RUN:
        return _handle_pre_run_failure(cluster, job, function, text, now_s)
    if function is BufferFunction.TEARDOWN:
        if buffer.tries + 1 >= MAX_TEARDOWN_ATTEMPTS:
            return _release_buffer(cluster, job, now_s)
        job = with_buffer(job, tries=buffer.tries + 1, retry_s=now_s + TEARDOWN_RETRY_DELAY_S)
        return Outcome(put_job(cluster, _with_failure_reason(job, text) if job.state.is_finished else job))
    job = _with_failure_reason(job, text) if job.state.is_finished else _with_failure_hold(job, text)
    if not get_buffer_settings(cluster).tears_down_failures:
        return Outcome(put_job(cluster, job))
    if buffer.stage is BufferStage.STAGING_IN:
        return Outcome(discard_buffer(cluster, job, now_s))
    return Outcome(queue_call(cluster, job, BufferFunction.TEARDOWN, now_s))


def _handle_pre_run_failure(cluster: Cluster, job: Job, function: BufferFunction, text: str, now_s: int) -> Outcome:
    """Requeue a job whose pre-run stage failed. Hold it if slurm_bb_paths failed or after too many failures."""
    count = buffer_of(job).pre_run_failures + 1
    cluster, reply, effects = lifecycle.requeue(cluster, with_buffer(job, pre_run_failures=count), now_s)
    job = cluster.jobs[job.id]
    if job.state.is_finished:
        job = _with_failure_reason(job, text)
    elif function is BufferFunction.PATHS or count >= MAX_PRE_RUN_FAILURES:
        job = _with_failure_hold(job, text)
    return Outcome(put_job(cluster, job), reply, effects)


def _with_failure_reason(job: Job, text: str) -> Job:
    """Return the job with the reason BurstBufferOperation and the given text."""
    return job.with_(reason=Reason.BURST_BUFFER_OPERATION, reason_text=text)


def _with_failure_hold(job: Job, text: str) -> Job:
    """Return the job with an administrator hold for a burst buffer failure."""
    return _with_failure_reason(job, text).with_(priority=0, hold="admin", start_s=0, planned_nodes=0)
