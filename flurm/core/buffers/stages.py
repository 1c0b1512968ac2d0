"""Calling the script for a job, and having a buffer follow what becomes of its job."""

from collections.abc import Iterable
from typing import NamedTuple

from flurm.core.around.programs import decide, forget
from flurm.core.buffers import room
from flurm.core.commands import Outlook
from flurm.core.jobs import arrays
from flurm.core.outcome import Outcome
from flurm.core.records.bits import bits_of
from flurm.core.records.buffers import Buffer, BufferTerms, Function, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put


class Call(NamedTuple):
    """Of a function: the stage that it belongs to, which of the terms limits it, what is called after it."""

    stage: Stage
    limit: str
    then: Function | None


CALLS = {
    Function.SETUP: Call(Stage.STAGING_IN, "other_s", Function.DATA_IN),
    Function.DATA_IN: Call(Stage.STAGING_IN, "stage_in_s", Function.TEST_DATA_IN),
    Function.TEST_DATA_IN: Call(Stage.STAGING_IN, "stage_in_s", Function.REAL_SIZE),
    Function.REAL_SIZE: Call(Stage.STAGING_IN, "stage_in_s", None),
    Function.PATHS: Call(Stage.PRE_RUN, "other_s", Function.PRE_RUN),
    Function.PRE_RUN: Call(Stage.PRE_RUN, "other_s", None),
    Function.POST_RUN: Call(Stage.POST_RUN, "other_s", Function.DATA_OUT),
    Function.DATA_OUT: Call(Stage.STAGING_OUT, "stage_out_s", Function.TEST_DATA_OUT),
    Function.TEST_DATA_OUT: Call(Stage.STAGING_OUT, "stage_out_s", Function.TEARDOWN),
    Function.TEARDOWN: Call(Stage.TEARDOWN, "other_s", None),
}


def terms_of(cluster: Cluster) -> BufferTerms:
    """Those of the site; where it has given up burst buffers, the usual ones see out those that are left."""
    return cluster.settings.buffers or BufferTerms()


def limit_s(cluster: Cluster, function: Function) -> int:
    """How long a function may take; 0: for ever."""
    return int(getattr(terms_of(cluster), CALLS[function].limit))


def buffer_of(job: Job) -> Buffer:
    """That of a job which has one."""
    assert job.buffer is not None
    return job.buffer


def with_buffer(job: Job, **changes: object) -> Job:
    """The job with its buffer changed."""
    return job.with_(buffer=buffer_of(job).with_(**changes))


def call(cluster: Cluster, job: Job, function: Function, now_s: int) -> Cluster:
    """The cluster with the job, for which this function is called now; one that still runs for it is killed."""
    buffer = buffer_of(job)
    if function is not buffer.function or buffer.has_failed:
        buffer = buffer.with_(since_s=now_s, tries=0)
    cluster = forget(cluster, buffer.run)
    buffer = buffer.with_(stage=CALLS[function].stage, function=function, run=cluster.next_program, again_s=0)
    job = job.with_(buffer=buffer)
    cluster = decide(cluster, function.value, (function.value,), now_s, job=job, limit_s=limit_s(cluster, function))
    return put(cluster, job).with_(jobs_changed_s=now_s)


def drop(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Have a buffer torn down whose data are not wanted."""
    return call(cluster, with_buffer(job, in_hurry=True), Function.TEARDOWN, now_s)


def begin(cluster: Cluster, outlooks: Iterable[Outlook], now_s: int) -> Cluster:
    """Begin the stage-in of the jobs that a pass has room for (`room.Claims`), as far as there still is."""
    for job_id in (each.job_id for each in outlooks if each.reason is Reason.BURST_BUFFER_STAGE_IN):
        job = cluster.jobs.get(job_id)
        if job is None or job.spec.buffer_bytes is None or job.id in cluster.buffers:
            continue
        if job.is_pending and job.priority:
            cluster = _begin(cluster, job, now_s)
    return cluster


def _begin(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Each task of an array has a buffer, and so a record, of its own."""
    tasks: Iterable[int | None] = bits_of(job.array.waiting) if job.array and job.array.task_id is None else (None,)
    for task_id in tasks:
        rest = cluster.jobs[job.id]
        if not room.has_room(cluster, cluster.pools, rest):
            return put(cluster, rest.with_(reason=Reason.BURST_BUFFER_RESOURCES))
        cluster, own = (cluster, rest) if task_id is None else arrays.split(cluster, rest, task_id)
        last, size = own.buffer or Buffer(), room.size_of(cluster.pools, own.spec)
        buffer = Buffer(size=size, created_s=now_s, false_starts=last.false_starts, failures=last.failures)
        pools = room.with_taken(cluster.pools, own.spec.buffer_pool, size)
        cluster = cluster.with_(pools=pools, buffers=cluster.buffers.set(own.id, now_s))
        cluster = call(cluster, own.with_(buffer=buffer), Function.SETUP, now_s)
    return cluster


def before_start(job: Job) -> Job:
    """A job that has just got its nodes is CONFIGURING until the script has made them ready."""
    job = with_buffer(job, stage=Stage.PRE_RUN)
    return job.with_(flags=job.flags | JobFlag.CONFIGURING, launch="prolog")


def settle(outcome: Outcome, now_s: int) -> Outcome:
    """Have the buffers of the jobs that a command has changed follow them."""
    cluster = outcome.cluster
    for job_id in dict.fromkeys(cluster.moved_buffers):
        if job_id in cluster.buffers:
            cluster = _follow(cluster, cluster.jobs[job_id], now_s)
    return outcome._replace(cluster=cluster.with_(moved_buffers=()))


def _follow(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    buffer, runs = buffer_of(job), job.state in (JobState.RUNNING, JobState.SUSPENDED)
    is_released = buffer.has_failed and job.state is JobState.PENDING and job.priority > 0
    match buffer.stage:
        case Stage.STAGING_IN | Stage.STAGED_IN if job.state.is_finished or is_released:
            return drop(cluster, job, now_s)
        case Stage.PRE_RUN if not runs:
            return drop(cluster, job, now_s)
        case Stage.PRE_RUN if buffer.function is None and not job.awaits_nodes:
            return call(cluster, job, Function.PATHS, now_s)
        case Stage.RUNNING | Stage.POST_RUN | Stage.STAGING_OUT if buffer.in_hurry and not runs:
            return drop(cluster, job, now_s)
        case Stage.RUNNING if not runs:
            job = with_buffer(job, stage=Stage.POST_RUN).with_(flags=job.flags | JobFlag.STAGE_OUT)
            return _follow(put(cluster, job), job, now_s)
        case Stage.POST_RUN if buffer.function is None and not job.completing:  # nothing writes into it any more
            return call(cluster, job, Function.POST_RUN, now_s)
        case Stage.POST_RUN | Stage.STAGING_OUT if is_released and buffer.function is not None:
            return call(cluster, job, buffer.function, now_s)
    return cluster
