"""What comes of a call of the script that has ended, and which calls the clock makes due."""

from flurm.core.around import mail
from flurm.core.around.program_ends import launched_if_ready
from flurm.core.around.programs import decide, forget
from flurm.core.around.trigger_events import note
from flurm.core.buffers import room
from flurm.core.buffers.stages import CALLS, buffer_of, call, drop, limit_s, terms_of, with_buffer
from flurm.core.commands import BufferCallDone, LookAtBuffers
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.buffers import PLUGIN, Function, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put
from flurm.core.records.triggers import TriggerKind

POOLS_EVERY_S = 30
TEARDOWNS, TEARDOWN_AGAIN_S = 3, 10
"""After so many that have failed a buffer is taken for gone."""
MOST_FALSE_STARTS = 4
MOST_FAILURES_TOLD = 8


def due(cluster: Cluster, now_s: int) -> bool:
    """Whether `LookAtBuffers` would do anything."""
    return _are_pools_due(cluster, now_s) or bool(_to_call_again(cluster, now_s))


def _are_pools_due(cluster: Cluster, now_s: int) -> bool:
    pools = cluster.pools
    if cluster.settings.buffers is None or pools.run in cluster.programs:
        return False
    return abs(now_s - pools.asked_s) >= POOLS_EVERY_S or pools.asked_s < cluster.configured_s <= now_s


def _to_call_again(cluster: Cluster, now_s: int) -> list[int]:
    return sorted(each for each in cluster.buffers if 0 < buffer_of(cluster.jobs[each]).again_s <= now_s)


def look(cluster: Cluster, command: LookAtBuffers) -> Outcome:
    """Ask for the pools, ask again whether data have arrived, try a teardown again."""
    now_s = command.now_s
    if _are_pools_due(cluster, now_s):
        cluster = cluster.with_(pools=cluster.pools.with_(asked_s=now_s, run=cluster.next_program))
        name = Function.POOLS.value
        cluster = decide(cluster, name, (name,), now_s, limit_s=terms_of(cluster).other_s)
    for job_id in _to_call_again(cluster, now_s):
        job = cluster.jobs[job_id]
        cluster = call(cluster, job, buffer_of(job).function or Function.TEARDOWN, now_s)
    return Outcome(cluster)


def done(cluster: Cluster, command: BufferCallDone) -> Outcome:
    """A function has ended; one that nobody waits for any more changes nothing."""
    run = cluster.programs.get(command.id)
    if run is None:
        return Outcome(cluster)
    cluster, function, now_s = forget(cluster, run.id), Function(run.kind), command.now_s
    if run.job is None:
        return _pools_told(cluster, command)
    job, cluster = cluster.jobs[run.job.id], cluster.with_(jobs_changed_s=now_s)
    if command.failure is not None:
        return _failed(cluster, job, function, command.failure, now_s)
    if not command.is_busy:
        return _succeeded(cluster, job, function, command)
    if 0 < limit_s(cluster, function) <= now_s - buffer_of(job).since_s:
        return _failed(cluster, job, function, "Poll exceeded time limit", now_s)
    return Outcome(put(cluster, with_buffer(job, run=0, again_s=now_s + terms_of(cluster).poll_s)))


def _pools_told(cluster: Cluster, command: BufferCallDone) -> Outcome:
    """Where the script fails, what it has said before holds."""
    if command.failure is not None:
        return Outcome(note(cluster, TriggerKind.BURST_BUFFER))
    pools = room.as_told(cluster, command.pools)
    if pools == cluster.pools:
        return Outcome(cluster)
    return Outcome(cluster.with_(pools=pools), effects=(ScheduleSoon(),))


def _succeeded(cluster: Cluster, job: Job, function: Function, command: BufferCallDone) -> Outcome:
    buffer, then, now_s = buffer_of(job), CALLS[function].then, command.now_s
    if function is Function.TEARDOWN:
        return _complete(cluster, job, now_s)
    if function is Function.PRE_RUN:
        return launched_if_ready(cluster, with_buffer(job, stage=Stage.RUNNING, function=None, run=0), now_s)
    if then is None or (then is Function.REAL_SIZE and not buffer.size):
        size = max(buffer.size, command.size)
        cluster = cluster.with_(pools=room.with_taken(cluster.pools, job.spec.buffer_pool, size - buffer.size))
        job = with_buffer(job, stage=Stage.STAGED_IN, function=None, run=0, size=size)
        return Outcome(put(cluster, job), effects=(ScheduleSoon(),))
    if function is Function.PATHS:
        job = with_buffer(job, variables=command.variables)
    if then is Function.TEARDOWN:
        job = job.with_(flags=job.flags & ~JobFlag.STAGE_OUT)
    return Outcome(call(cluster, job, then, now_s))


def _complete(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Its room is free; a job that waits may get a new one."""
    pools = room.with_taken(cluster.pools, job.spec.buffer_pool, -buffer_of(job).size)
    job = with_buffer(job, stage=Stage.COMPLETE, function=None, run=0, variables=())
    job = job.with_(flags=job.flags & ~JobFlag.STAGE_OUT)
    if job.state is JobState.PENDING and job.reason is Reason.BURST_BUFFER_STAGE_IN:
        job = job.with_(reason=Reason.BURST_BUFFER_RESOURCES)  # to be told the other again is what begins a stage-in
    cluster = put(cluster.with_(pools=pools, buffers=cluster.buffers.delete(job.id)), job)
    return Outcome(mail.staged_out(cluster, job, now_s), effects=(ScheduleSoon(),))


def _failed(cluster: Cluster, job: Job, function: Function, failure: str, now_s: int) -> Outcome:
    """A job that waits is held for an administrator. Its buffer stays for him to look at, unless the site says not."""
    cluster, buffer = note(cluster, TriggerKind.BURST_BUFFER), buffer_of(job)
    text = f"{PLUGIN}: {'teardown' if function is Function.TEARDOWN else function}: {failure}"
    job = with_buffer(job, run=0, failures=(*buffer.failures, (now_s, text))[:MOST_FAILURES_TOLD])
    if buffer.stage is Stage.PRE_RUN:
        return _false_start(cluster, job, function, text, now_s)
    if function is Function.TEARDOWN:
        if buffer.tries + 1 >= TEARDOWNS:
            return _complete(cluster, job, now_s)
        job = with_buffer(job, tries=buffer.tries + 1, again_s=now_s + TEARDOWN_AGAIN_S)
        return Outcome(put(cluster, _blamed(job, text) if job.state.is_finished else job))
    job = _blamed(job, text) if job.state.is_finished else _held(job, text)
    if not terms_of(cluster).tears_down_failures:
        return Outcome(put(cluster, job))
    if buffer.stage is Stage.STAGING_IN:
        return Outcome(drop(cluster, job, now_s))
    return Outcome(call(cluster, job, Function.TEARDOWN, now_s))


def _false_start(cluster: Cluster, job: Job, function: Function, text: str, now_s: int) -> Outcome:
    """The job gives its nodes back and waits for a new buffer; after slurm_bb_paths, or too often, it is held."""
    count = buffer_of(job).false_starts + 1
    cluster, reply, effects = lifecycle.requeue(cluster, with_buffer(job, false_starts=count), now_s)
    job = cluster.jobs[job.id]
    if job.state.is_finished:
        job = _blamed(job, text)
    elif function is Function.PATHS or count >= MOST_FALSE_STARTS:
        job = _held(job, text)
    return Outcome(put(cluster, job), reply, effects)


def _blamed(job: Job, text: str) -> Job:
    return job.with_(reason=Reason.BURST_BUFFER_OPERATION, reason_text=text)


def _held(job: Job, text: str) -> Job:
    return _blamed(job, text).with_(priority=0, hold="admin", start_s=0, planned_nodes=0)
