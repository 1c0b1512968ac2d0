"""Handlers for read-only RPCs about jobs and steps.

Each is a function of an immutable cluster snapshot. Only `read_blob`, which fetches a job's script, may block.
"""

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RetainedJobQuery, RpcResponse
from flurm.bridge.info import job_export
from flurm.bridge.info import steps as show_steps
from flurm.bridge.info.command_lines import HIDE_COMMANDS
from flurm.bridge.info.job_filter import in_listing_order, is_revoked
from flurm.bridge.info.response_cache import ListingFilter
from flurm.bridge.jobs import resubmission, retained_jobs
from flurm.bridge.jobs.remote_cluster import remote_cluster_name, with_remote_addresses
from flurm.bridge.replies import NO_CHANGE, is_unchanged, rc_response
from flurm.config.accounting import has_extern_steps
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import cancelled_placeholder, records_for_tasks, sorted_records
from flurm.core.jobs.targets import MAX_ARRAY_TASKS
from flurm.core.outcome import is_operator
from flurm.core.records.burst_buffer import BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.slurm import step_ids
from protocol import messages as wire
from protocol.constants import ARRAY_NO_TASK, NO_VAL, MessageType, PrivateData, ShowFlag
from protocol.errno import Errno
from protocol.versions import Version

_NO_SUCH_JOB = rc_response(Errno.ESLURM_INVALID_JOB_ID)


def job_info(request: wire.JobInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_INFO (`squeue`, `scontrol show jobs`)."""
    if _are_jobs_unchanged(context, request.last_update):
        return NO_CHANGE
    if request.job_ids:
        jobs = [job for job_id in request.job_ids for job in _visible_records(context, job_id)]
        return _jobs_response(context, jobs, authorization.effective_show_flags(context, request.show_flags))
    return _list_jobs(context, request.show_flags)


def _list_jobs(context: Context, show_flags: int, user_id: int | None = None) -> RpcResponse:
    """Build the response that lists all jobs visible to the caller, or only those of one user."""
    may_skip = context.cluster.federation is not None and context.version > Version.V22_05
    # Up to 22.05, operators see revoked jobs without asking for them.
    skips_revoked = may_skip and not show_flags & ShowFlag.ALL
    state_flags = show_flags & int(ShowFlag.STATES)
    show_flags = authorization.effective_show_flags(context, show_flags - state_flags)
    if authorization.is_hidden_from_caller(context, PrivateData.JOBS):
        if not authorization.sees_only_own_jobs(context):
            jobs = context.response_cache.ordered_jobs(context.cluster, user_id)
            jobs = ListingFilter(state_flags=state_flags).select(context.cluster, jobs, ShowFlag.ALL)
            return _jobs_response(context, [*authorization.filter_visible_jobs(context, jobs, show_flags)], show_flags)
        if user_id not in (None, context.uid):
            return _jobs_response(context, [], show_flags)
        user_id = context.uid
    denied = frozenset() if show_flags & ShowFlag.ALL else authorization.partitions_denied_to_caller(context)
    view = ListingFilter(user_id, denied, skips_revoked, context.caller_name if user_id == context.uid else None)
    view = view._replace(state_flags=state_flags)
    if context.accepts_job_export:
        jobs = view.select(context.cluster, context.response_cache.ordered_jobs(context.cluster, user_id), show_flags)
        if len(jobs) >= job_export.MIN_JOBS:
            return _jobs_response(context, jobs, show_flags)
    if user_id != context.uid and not authorization.sees_all_command_lines(context):
        show_flags = int(show_flags) | HIDE_COMMANDS
        # Users who have no jobs share one listing.
        if user_id is None and context.response_cache.job_pages(context.cluster, context.uid):
            view = view._replace(reader=(context.uid, context.caller_name))
    backfill_s = context.counters.backfill.last_s
    body = context.response_cache.encode_all_jobs(
        context.cluster, context.version, show_flags, context.now_s, backfill_s, context.names.user, view
    )
    return MessageType.RESPONSE_JOB_INFO, body


def _are_jobs_unchanged(context: Context, last_update_s: int) -> bool:
    """Return whether the job and step info that a client fetched at `last_update_s` is still current."""
    return is_unchanged(
        last_update_s, context.response_cache.job_changes.changed_s(context.cluster, context.now_s), context.now_s
    )


def job_info_single(request: wire.JobIdRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_INFO_SINGLE. A job requested by ID is returned even from a hidden partition."""
    show_flags = authorization.effective_show_flags(context, request.show_flags)
    jobs = [
        job
        for job in _visible_records(context, _job_id(request))
        if request.show_flags & ShowFlag.ALL or not is_revoked(job)
    ]
    if jobs and show_flags & ShowFlag.STRUCK_OUT:
        base, cancelled = jobs[0], cancelled_placeholder(context.cluster, _job_id(request))
        jobs += [
            job.with_(id=0, script=base.script, partition=base.partition, submit_s=base.submit_s) for job in cancelled
        ]
    return _jobs_response(context, jobs, show_flags & ~int(ShowFlag.STRUCK_OUT)) if jobs else _NO_SUCH_JOB


def job_user_info(request: wire.UserJobsRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_USER_INFO (`squeue` for one user)."""
    return _list_jobs(context, request.show_flags, request.user_id)


def _jobs_response(context: Context, jobs: list[Job], show_flags: int) -> RpcResponse:
    """Build the RESPONSE_JOB_INFO for exactly these jobs, in order."""
    jobs = authorization.without_others_command_lines(context, jobs)
    if context.accepts_job_export and len(jobs) >= job_export.MIN_JOBS:
        return MessageType.RESPONSE_JOB_INFO, job_export.export_jobs(context, jobs, show_flags)
    backfill_s = context.counters.backfill.last_s
    body = context.response_cache.encode_jobs(
        context.cluster, jobs, context.version, show_flags, context.now_s, backfill_s, context.names.user
    )
    return MessageType.RESPONSE_JOB_INFO, body


def job_state(request: wire.JobStateRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_STATE (`squeue --only-job-state`)."""
    if not request.items:
        return MessageType.RESPONSE_JOB_STATE, show_steps.job_states(_all_visible_jobs(context))
    selected: dict[int, Job] = {}
    for item in request.items:
        job_id, task_id = item.job_ids_step_id_job_id, item.job_ids_array_task_id
        jobs = (
            _find_records(context.cluster, job_id)
            if task_id == ARRAY_NO_TASK
            else _find_array_task(context.cluster, job_id, task_id)
        )
        if (offset := item.job_ids_het_job_offset) != NO_VAL:
            jobs = [job for job in jobs if not job.het_components or job.het_components.index(job.id) == offset]
        selected |= {job.id: job for job in jobs if authorization.may_see_job(context, job)}
    return MessageType.RESPONSE_JOB_STATE, show_steps.job_states(selected.values())


def _find_array_task(cluster: Cluster, job_id: int, task_id: int) -> list[Job]:
    """Return the record with this array task, as a list. `job_id` is the array's ID or the task's own."""
    if job_id in cluster.arrays:
        return records_for_tasks(cluster, job_id, 1 << min(task_id, MAX_ARRAY_TASKS))
    return [job for job in _find_records(cluster, job_id) if job.array is not None and job.array.task_id == task_id]


def _job_id(request: wire.JobIdRequest | wire.AllocationInfoRequest) -> int:
    """Return the request's job ID, which is in `step_id` from 25.11 on."""
    return request.job_id or request.step_id.job_id


def _find_records(cluster: Cluster, job_id: int) -> list[Job]:
    """Return the records for a job ID: the job, all components for a heterogeneous leader, or an array.

    For an array, the record with that ID comes first and the others follow in reverse order.
    """
    job = cluster.jobs.get(job_id)
    if job_id not in cluster.arrays:
        return [] if job is None else [job] if job.is_het_follower else cluster.components_of(job)
    others = [other for other in sorted_records(cluster, job_id) if other.id != job_id]
    return ([job] if job else []) + others[::-1]


def _visible_records(context: Context, job_id: int) -> list[Job]:
    """Return the records for a job ID that PrivateData lets the caller see."""
    return [job for job in _find_records(context.cluster, job_id) if authorization.may_see_job(context, job)]


def _visible_job(context: Context, job_id: int) -> Job | None:
    """Return the job with this ID, or None if it is unknown or PrivateData hides it from the caller."""
    job = context.cluster.jobs.get(job_id)
    return job if job is not None and authorization.may_see_job(context, job) else None


def _all_visible_jobs(context: Context) -> list[Job]:
    """Return all jobs that PrivateData lets the caller see."""
    if not authorization.is_hidden_from_caller(context, PrivateData.JOBS):
        return context.response_cache.ordered_jobs(context.cluster)
    jobs = context.response_cache.ordered_jobs(
        context.cluster, context.uid if authorization.sees_only_own_jobs(context) else None
    )
    return list(authorization.filter_visible_jobs(context, jobs, ShowFlag.ALL))


def job_ready(request: wire.JobIdRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_READY: report whether a job's nodes are ready for use."""
    job = _visible_job(context, _job_id(request))
    if job is None:
        return _NO_SUCH_JOB
    return MessageType.RESPONSE_JOB_READY, wire.ReturnCode(show_steps.ready_bits(job))


def job_end_time(request: wire.AllocationInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_END_TIME: report when a job reaches its time limit."""
    job = _visible_job(context, _job_id(request))
    if job is None:
        return _NO_SUCH_JOB
    return MessageType.SRUN_TIMEOUT, show_steps.end_time(job)


def allocation_info(request: wire.AllocationInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_ALLOCATION_INFO: return a running job's allocation."""
    job = _visible_job(context, _job_id(request))
    error = _allocation_error(job)
    if job is None or error is not None:
        return error or _NO_SUCH_JOB
    return MessageType.RESPONSE_JOB_ALLOCATION_INFO, _allocation_record(job, request, context)


def het_allocation_info(request: wire.AllocationInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_HET_JOB_ALLOC_INFO: return the allocations of all components, given the leader's ID."""
    job = _visible_job(context, _resolve_srun_job_id(request, context.cluster))
    error = _allocation_error(job)
    if job is None or error is not None:
        return error or _NO_SUCH_JOB
    if job.id in job.het_components[1:]:
        return rc_response(Errno.ESLURM_NOT_HET_JOB_LEADER)
    records = [_allocation_record(component, request, context) for component in context.cluster.components_of(job)]
    return MessageType.RESPONSE_HET_JOB_ALLOCATION, wire.AllocationList(records)


def _resolve_srun_job_id(request: wire.AllocationInfoRequest, cluster: Cluster) -> int:
    """Return the ID of the job record that srun requests, or 0 if the array task does not exist.

    For `--jobid=12_3`, the newest srun sends the task ID in the step field.
    """
    job_id, task_id = _job_id(request), request.step_id.step_id
    if request.job_id or task_id == NO_VAL or job_id not in cluster.arrays:
        return job_id
    return next((job.id for job in _find_array_task(cluster, job_id, task_id)), 0)


def _allocation_record(job: Job, request: wire.AllocationInfoRequest, context: Context) -> wire.Allocation:
    """Build a job's allocation record, with controller and node addresses for a remote cluster."""
    cluster = context.cluster
    record = show_steps.build_allocation_record(cluster, job, context.names, context.version)
    return (
        with_remote_addresses(record, job, cluster, context.config)
        if remote_cluster_name(request.req_cluster, cluster)
        else record
    )


def _allocation_error(job: Job | None) -> RpcResponse | None:
    """Return an error response if the job has no usable allocation, otherwise None."""
    if job is None:
        return _NO_SUCH_JOB
    if job.state is JobState.PENDING or (job.is_interactive and job.buffer_stage is BufferStage.PRE_RUN):
        return rc_response(Errno.ESLURM_JOB_PENDING)  # Also until its burst buffer paths are known.
    if job.state.is_finished or job.allocation is None:
        return rc_response(Errno.ESLURM_ALREADY_DONE)
    return None


def batch_script(request: wire.JobIdRequest, context: Context) -> RpcResponse | Rejected | RetainedJobQuery:
    """Handle REQUEST_BATCH_SCRIPT: return a job's script, byte for byte, to its owner or an operator."""
    if request.show_flags == ShowFlag.FAULT_TOLERANCE:
        return resubmission.confirm_fault_tolerance()
    records = _find_records(context.cluster, _job_id(request))
    if not records and request.show_flags == ShowFlag.SUBMISSION:
        return retained_jobs.look_up(_job_id(request), context, wants_submission=True)
    if not records:
        return _NO_SUCH_JOB
    job = context.cluster.components_of(records[0])[0]
    if request.show_flags == ShowFlag.SUBMISSION:
        return resubmission.describe_submission(job, context)
    if not context.owns(job) and not is_operator(context.cluster, context.uid):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if job.script.digest is None:
        return rc_response(Errno.ESLURM_JOB_SCRIPT_MISSING)
    try:
        script = context.read_blob(job.script.digest)
    except KeyError:
        return rc_response(Errno.ESLURM_JOB_SCRIPT_MISSING)
    return MessageType.RESPONSE_BATCH_SCRIPT, wire.BatchScript(script.rstrip(b"\0").decode("utf-8", "surrogateescape"))


def step_info(request: wire.StepInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_JOB_STEP_INFO (`squeue --steps`, `scontrol show steps`)."""
    if _are_jobs_unchanged(context, request.last_update):
        return NO_CHANGE
    job_id, step = request.step_id.job_id, request.step_id.step_id
    jobs = _all_visible_jobs(context) if job_id in (0, NO_VAL) else _jobs_for_step_query(context, job_id, step)
    if not jobs and context.cluster.jobs and job_id not in (0, NO_VAL):
        return _NO_SUCH_JOB  # If there are no jobs at all, slurmctld returns an empty list instead.
    jobs = list(authorization.filter_visible_jobs(context, jobs, request.show_flags))
    step_filter = None if step == NO_VAL else step_ids.from_wire(request.step_id)
    sees_all = authorization.sees_all_command_lines(context)
    return MessageType.RESPONSE_JOB_STEP_INFO, show_steps.steps_response(
        context.cluster, jobs, context.version, context.now_s, step_filter,
        with_extern=has_extern_steps(context.config), shows_command_line=lambda job: sees_all or context.owns(job),
    )  # fmt: skip


def _jobs_for_step_query(context: Context, job_id: int, step: int) -> list[Job]:
    """Return the visible jobs whose steps are requested.

    A specific step selects only the record with `job_id`, even in an array.
    """
    if step != NO_VAL:
        job = _visible_job(context, job_id)
        return [job] if job is not None else []
    ids = {job_id, *context.cluster.arrays.get(job_id, ())}
    jobs = [job for record_id in ids if (job := _visible_job(context, record_id)) is not None]
    return [context.cluster.jobs[record_id] for record_id in in_listing_order(context.cluster, jobs)]


def step_layout(request: wire.StepId, context: Context) -> RpcResponse:
    """Handle REQUEST_STEP_LAYOUT: return a step's nodes and tasks."""
    job = _visible_job(context, request.job_id)
    step_id = step_ids.from_wire(request)
    layout = None if job is None else show_steps.step_layout(context.cluster, job, step_id, context.version)
    return (MessageType.RESPONSE_STEP_LAYOUT, layout) if layout else _NO_SUCH_JOB
