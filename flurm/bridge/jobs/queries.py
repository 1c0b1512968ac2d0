"""What clients read of jobs and steps: for each request a small function over an immutable cluster.

Nothing here waits but `read_blob`, which fetches a job's script.
"""

from __future__ import annotations

from flurm.bridge import rights, step_ids
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.jobs.from_afar import other_cluster, with_the_way
from flurm.bridge.replies import NO_CHANGE, is_unchanged, number
from flurm.bridge.shown import steps as show_steps
from flurm.bridge.shown.kept import View
from flurm.bridge.shown.which_jobs import in_listing_order, is_revoked
from flurm.config.accounting import has_extern_steps
from flurm.core.jobs.arrays import cancelled_of, records_of, records_with
from flurm.core.jobs.targets import MOST_TASKS
from flurm.core.outcome import is_operator
from flurm.core.records.buffers import Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import ARRAY_NO_TASK, NO_VAL, MessageType, PrivateData, ShowFlag
from protocol.errno import Errno
from protocol.versions import Version

__all__ = [
    "allocation_info",
    "batch_script",
    "het_allocation_info",
    "job_end_time",
    "job_info",
    "job_info_single",
    "job_ready",
    "job_state",
    "job_user_info",
    "step_info",
    "step_layout",
]

_NO_SUCH_JOB = number(Errno.ESLURM_INVALID_JOB_ID)


def job_info(request: wire.JobInfoRequest, context: Context) -> Answer:
    """REQUEST_JOB_INFO: squeue, scontrol show jobs."""
    if _has_no_news(context, request.last_update):
        return NO_CHANGE
    if request.job_ids:
        jobs = [job for job_id in request.job_ids for job in _seen(context, job_id)]
        return _jobs(context, jobs, rights.shown(context, request.show_flags))
    return _listing(context, request.show_flags)


def _listing(context: Context, show_flags: int, user_id: int | None = None) -> Answer:
    """All jobs, or one user's, that whoever asks is listed."""
    may_skip = context.cluster.federation is not None and context.version > Version.V22_05
    skips_revoked = may_skip and not show_flags & ShowFlag.ALL  # until 22.05 operators are listed them unasked
    show_flags = rights.shown(context, show_flags)
    if rights.hides(context, PrivateData.JOBS):
        if _sees_other_users_jobs(context):
            jobs = rights.listed_jobs(context, View(user_id).jobs(context.cluster), show_flags)
            return _jobs(context, list(jobs), show_flags)
        if user_id not in (None, context.uid):
            return _jobs(context, [], show_flags)
        user_id = context.uid
    closed = frozenset() if show_flags & ShowFlag.ALL else rights.closed_partitions(context)
    view = View(user_id, closed, skips_revoked)
    backfill_s = context.counters.backfill.last_s
    body = context.kept.all_jobs(
        context.cluster, context.version, show_flags, context.now_s, backfill_s, context.names.user, view
    )
    return MessageType.RESPONSE_JOB_INFO, body


def _sees_other_users_jobs(context: Context) -> bool:
    """Return whether PrivateData=jobs may show the caller other users' jobs, as a coordinator or by MCS label."""
    user = context.cluster.registry.user_with(context.uid)
    return (user is not None and bool(user.coordinates)) or rights.sees_jobs_by_label(context)


def _has_no_news(context: Context, last_update_s: int) -> bool:
    return is_unchanged(last_update_s, context.kept.news.changed_s(context.cluster, context.now_s), context.now_s)


def job_info_single(request: wire.JobIdRequest, context: Context) -> Answer:
    """Who knows a job's id is shown it in a hidden partition as well."""
    show_flags = rights.shown(context, request.show_flags)
    jobs = [job for job in _seen(context, _job_id(request)) if request.show_flags & ShowFlag.ALL or not is_revoked(job)]
    if jobs and show_flags & ShowFlag.STRUCK_OUT:
        like, struck = jobs[0], cancelled_of(context.cluster, _job_id(request))
        jobs += [
            job.with_(id=0, script=like.script, partition=like.partition, submit_s=like.submit_s) for job in struck
        ]
    return _jobs(context, jobs, show_flags & ~int(ShowFlag.STRUCK_OUT)) if jobs else _NO_SUCH_JOB


def job_user_info(request: wire.UserJobsRequest, context: Context) -> Answer:
    """REQUEST_JOB_USER_INFO: squeue of one user."""
    return _listing(context, request.show_flags, request.user_id)


def _jobs(context: Context, jobs: list[Job], show_flags: int) -> Answer:
    backfill_s = context.counters.backfill.last_s
    body = context.kept.some_jobs(
        context.cluster, jobs, context.version, show_flags, context.now_s, backfill_s, context.names.user
    )
    return MessageType.RESPONSE_JOB_INFO, body


def job_state(request: wire.JobStateRequest, context: Context) -> Answer:
    """REQUEST_JOB_STATE: squeue --only-job-state."""
    if not request.items:
        return MessageType.RESPONSE_JOB_STATE, show_steps.job_states(_all_jobs(context))
    found: dict[int, Job] = {}
    for item in request.items:
        job_id, task_id = item.job_ids_step_id_job_id, item.job_ids_array_task_id
        jobs = (
            _records(context.cluster, job_id) if task_id == ARRAY_NO_TASK else _task(context.cluster, job_id, task_id)
        )
        if (offset := item.job_ids_het_job_offset) != NO_VAL:
            jobs = [job for job in jobs if not job.parts or job.parts.index(job.id) == offset]
        found |= {job.id: job for job in jobs if rights.may_see_job(context, job)}
    return MessageType.RESPONSE_JOB_STATE, show_steps.job_states(found.values())


def _task(cluster: Cluster, job_id: int, task_id: int) -> list[Job]:
    """The record that has this task, of the array or of the single task with that id."""
    if job_id in cluster.arrays:
        return records_with(cluster, job_id, 1 << min(task_id, MOST_TASKS))
    return [job for job in _records(cluster, job_id) if job.array is not None and job.array.task_id == task_id]


def _job_id(request: wire.JobIdRequest | wire.AllocationInfoRequest) -> int:
    """The job id, which moved into a step id in 25.11."""
    return request.job_id or request.step_id.job_id


def _records(cluster: Cluster, job_id: int) -> list[Job]:
    """The job of this id; of an array, the record that has the id first and the others from the last one back."""
    job = cluster.jobs.get(job_id)
    if job_id not in cluster.arrays:
        return [] if job is None else [job] if job.is_follower else cluster.parts_of(job)
    others = [other for other in records_of(cluster, job_id) if other.id != job_id]
    return ([job] if job else []) + others[::-1]


def _seen(context: Context, job_id: int) -> list[Job]:
    """`_records` that PrivateData does not keep from whoever asks."""
    return [job for job in _records(context.cluster, job_id) if rights.may_see_job(context, job)]


def _job_seen(context: Context, job_id: int) -> Job | None:
    job = context.cluster.jobs.get(job_id)
    return job if job is not None and rights.may_see_job(context, job) else None


def _all_jobs(context: Context) -> list[Job]:
    """All jobs that PrivateData does not keep from whoever asks."""
    if not rights.hides(context, PrivateData.JOBS):
        return View().jobs(context.cluster)
    jobs = View(None if _sees_other_users_jobs(context) else context.uid).jobs(context.cluster)
    return list(rights.listed_jobs(context, jobs, ShowFlag.ALL))


def job_ready(request: wire.JobIdRequest, context: Context) -> Answer:
    """REQUEST_JOB_READY: whether the nodes of a job can be used."""
    job = _job_seen(context, _job_id(request))
    if job is None:
        return _NO_SUCH_JOB
    return MessageType.RESPONSE_JOB_READY, wire.ReturnCode(show_steps.ready_bits(job))


def job_end_time(request: wire.AllocationInfoRequest, context: Context) -> Answer:
    """REQUEST_JOB_END_TIME: when a job reaches its time limit."""
    job = _job_seen(context, _job_id(request))
    if job is None:
        return _NO_SUCH_JOB
    return MessageType.SRUN_TIMEOUT, show_steps.end_time(job)


def allocation_info(request: wire.AllocationInfoRequest, context: Context) -> Answer:
    """REQUEST_JOB_ALLOCATION_INFO: what a running job has."""
    job = _job_seen(context, _job_id(request))
    refusal = _no_allocation(job)
    if job is None or refusal is not None:
        return refusal or _NO_SUCH_JOB
    return MessageType.RESPONSE_JOB_ALLOCATION_INFO, _allocation(job, request, context)


def het_allocation_info(request: wire.AllocationInfoRequest, context: Context) -> Answer:
    """REQUEST_HET_JOB_ALLOC_INFO: the same, as a list with all parts, of which the first is to be named."""
    job = _job_seen(context, _joined(request, context.cluster))
    refusal = _no_allocation(job)
    if job is None or refusal is not None:
        return refusal or _NO_SUCH_JOB
    if job.id in job.parts[1:]:
        return number(Errno.ESLURM_NOT_HET_JOB_LEADER)
    parts = [_allocation(each, request, context) for each in context.cluster.parts_of(job)]
    return MessageType.RESPONSE_HET_JOB_ALLOCATION, wire.AllocationList(parts)


def _joined(request: wire.AllocationInfoRequest, cluster: Cluster) -> int:
    """The id of the job that srun wants, 0 for none. Of `--jobid=12_3` the newest one sends the task as the step."""
    job_id, task_id = _job_id(request), request.step_id.step_id
    if request.job_id or task_id == NO_VAL or job_id not in cluster.arrays:
        return job_id
    return next((job.id for job in _task(cluster, job_id, task_id)), 0)


def _allocation(job: Job, request: wire.AllocationInfoRequest, context: Context) -> wire.Allocation:
    cluster = context.cluster
    told = show_steps.allocation(cluster, job, context.names, context.version)
    return with_the_way(told, job, cluster, context.config) if other_cluster(request.req_cluster, cluster) else told


def _no_allocation(job: Job | None) -> Answer | None:
    if job is None:
        return _NO_SUCH_JOB
    if job.state is JobState.PENDING or (job.is_awaited and job.buffer_stage is Stage.PRE_RUN):
        return number(Errno.ESLURM_JOB_PENDING)  # also until it is known where its buffer is
    if job.state.is_finished or job.allocation is None:
        return number(Errno.ESLURM_ALREADY_DONE)
    return None


def batch_script(request: wire.JobIdRequest, context: Context) -> Answer:
    """Only the owner and operators read a script; its bytes reach the client whatever their encoding."""
    records = _records(context.cluster, _job_id(request))
    if not records:
        return _NO_SUCH_JOB
    job = context.cluster.parts_of(records[0])[0]
    if context.uid != job.spec.user_id and not is_operator(context.cluster, context.uid):
        return number(Errno.ESLURM_USER_ID_MISSING)
    if job.script.digest is None:
        return number(Errno.ESLURM_JOB_SCRIPT_MISSING)
    try:
        script = context.read_blob(job.script.digest)
    except KeyError:
        return number(Errno.ESLURM_JOB_SCRIPT_MISSING)
    return MessageType.RESPONSE_BATCH_SCRIPT, wire.BatchScript(script.rstrip(b"\0").decode("utf-8", "surrogateescape"))


def step_info(request: wire.StepInfoRequest, context: Context) -> Answer:
    """REQUEST_JOB_STEP_INFO: squeue --steps, scontrol show steps."""
    if _has_no_news(context, request.last_update):
        return NO_CHANGE
    wanted, step = request.step_id.job_id, request.step_id.step_id
    jobs = _all_jobs(context) if wanted in (0, NO_VAL) else _jobs_of_steps(context, wanted, step)
    if not jobs and context.cluster.jobs and wanted not in (0, NO_VAL):
        return _NO_SUCH_JOB  # where there are no jobs at all, slurmctld has no steps and no complaint
    jobs = list(rights.listed_jobs(context, jobs, request.show_flags))
    only = None if step == NO_VAL else step_ids.from_wire(request.step_id)
    return MessageType.RESPONSE_JOB_STEP_INFO, show_steps.steps_response(
        context.cluster, jobs, context.version, context.now_s, only,
        contained=has_extern_steps(context.config),
    )  # fmt: skip


def _jobs_of_steps(context: Context, job_id: int, step: int) -> list[Job]:
    """The jobs whose steps are meant: one step is one of the record with that id alone, even in an array."""
    if step != NO_VAL:
        job = _job_seen(context, job_id)
        return [job] if job is not None else []
    ids = {job_id, *context.cluster.arrays.get(job_id, ())}
    jobs = [job for each in ids if (job := _job_seen(context, each)) is not None]
    return [context.cluster.jobs[each] for each in in_listing_order(context.cluster, jobs)]


def step_layout(request: wire.StepId, context: Context) -> Answer:
    """REQUEST_STEP_LAYOUT: which nodes and tasks a step has."""
    job = _job_seen(context, request.job_id)
    step_id = step_ids.from_wire(request)
    layout = None if job is None else show_steps.step_layout(context.cluster, job, step_id, context.version)
    return (MessageType.RESPONSE_STEP_LAYOUT, layout) if layout else _NO_SUCH_JOB
