"""The /slurm operations that list, submit, update, signal and requeue jobs."""

from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Any

from flurm.core.records.bits import bit_indexes
from flurm.net.persistent import PersistentRpcError
from flurm.rest.calls import ApiCall, Operation, Result, with_defaults
from flurm.rest.codecs import BOOL, LIMIT32, TEXT, TEXTS, TIMESTAMP, U32, UNIX_TIME, read_csv
from flurm.rest.record_codec import ListOf, RecordCodec, Row
from flurm.rest.request_context import ApiError, Diagnostic
from flurm.rest.tables import enums
from flurm.rest.tables.common import SIGNAL, STEP, parse_job_selector
from flurm.rest.tables.job_requests import (
    BATCH_JOB,
    JOB_DESCRIPTION,
    JOB_UPDATE,
    KILL_JOBS,
    apply_sbatch_defaults,
    default_kill_request,
)
from flurm.rest.tables.job_resources import NODE_LAYOUT
from flurm.rest.tables.jobs import JOB, get_job_id
from flurm.slurm.array_tasks import parse_array_throttle, parse_task_ids
from flurm.slurm.sanitize import sanitize_record
from flurm.slurm.step_ids import format_selected_job
from protocol import messages as wire
from protocol.constants import (
    BATCH_STEP,
    JOB_STATE_END,
    NO_VAL,
    NO_VAL16,
    NOBODY,
    JobFlag,
    KillFlag,
    MessageType,
    ShowFlag,
)
from protocol.errno import Errno, errno_text

_ERROR = TEXT._replace(write=lambda number, _: errno_text(number))


def _parse_job_id(text: str) -> wire.SelectedStep:
    """Parse a job, array task or component ID. Raises ApiError if it is invalid or names a step."""
    try:
        selector = parse_job_selector(text)
    except ValueError as error:
        raise ApiError(f"job_id: {error}", source="job_id") from None
    if selector.step_id.step_id != NO_VAL:
        raise ApiError("job_id: expected a job id, not a step id", source="job_id")
    return selector


def _job_list_result(response: wire.JobInfoResponse, jobs: Iterable[wire.JobInfo]) -> Result:
    """Return the REST result for a list of jobs, with the timestamps from the controller's response."""
    sanitize_record(response)  # JSON and YAML can hold only valid Unicode.
    return {"jobs": jobs, "last_backfill": response.last_backfill, "last_update": response.last_update}


def _get_jobs(call: ApiCall) -> Result:
    """Fetch all jobs from the controller, or none with a warning if unchanged since `update_time`."""
    try:
        response = call.rpc(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(call.query.update_time, call.query.flags))
    except PersistentRpcError as error:
        if error.code != Errno.SLURM_NO_CHANGE_IN_DATA:
            raise
        call.context.warn("no job has changed since update_time", "update_time")
        response = wire.JobInfoResponse()
    return _job_list_result(response, response.jobs)


def _get_job(call: ApiCall) -> Result:
    """Fetch the job in the URL path from the controller, using the show flags in the REST query."""
    return _fetch_job(call, call.query.flags)


def _fetch_job(call: ApiCall, flags: int) -> Result:
    """Fetch the job in the path with its matching array tasks or components, using these show flags."""
    selector = _parse_job_id(call.name)
    request = wire.JobIdRequest(selector.step_id.job_id, selector.step_id, flags)
    response = call.rpc(MessageType.REQUEST_JOB_INFO_SINGLE, request)
    if not (jobs := [job for job in response.jobs if _matches_selector(job, selector)]):
        raise PersistentRpcError(Errno.ESLURM_INVALID_JOB_ID)
    return _job_list_result(response, jobs)


def _matches_selector(job: wire.JobInfo, selector: wire.SelectedStep) -> bool:
    """Return whether a job record covers the array task or component that `selector` requests, if any."""
    if selector.array_task_id != NO_VAL:
        return selector.array_task_id in (job.array_task_id, *parse_task_ids(job.array_task_str or ""))
    return selector.het_job_offset in (NO_VAL, job.het_job_offset)


def _get_resources(call: ApiCall) -> Result:
    """Fetch the per-node resource layout of the job in the path."""
    step = _parse_job_id(call.name).step_id
    if not call.name.isdecimal():
        step.job_id = get_job_id(_fetch_job(call, 0)["jobs"][0])
    return {"nodes": call.rpc(MessageType.REQUEST_RESOURCE_LAYOUT, wire.JobIdRequest(step.job_id, step)).nodes}


def _get_states(call: ApiCall) -> Result:
    """Fetch (job ID, state) for the requested jobs, with one entry per array task."""
    selectors = map(_parse_job_id, read_csv(call.query.job_id))
    items = [
        wire.JobStateItem(selector.step_id.job_id, selector.array_task_id, selector.het_job_offset)
        for selector in selectors
    ]
    response = call.rpc(MessageType.REQUEST_JOB_STATE, wire.JobStateRequest(items))
    return {"jobs": ((name, job.state) for job in response.jobs for name in _expand_job_ids(job))}


def _expand_job_ids(job: wire.JobStateInfo) -> Iterator[str]:
    """Return the job's ID, or a `job_task` ID for each array task that the record covers."""
    if not job.array_job_id:
        return iter([str(job.job_id)])
    tasks = bit_indexes(job.array_task_id_bitmap.mask) if job.array_task_id_bitmap else [job.array_task_id]
    return (f"{job.array_job_id}_{task}" for task in tasks)


def _prepare_components(call: ApiCall, key: str) -> list[wire.JobDescription]:
    """Return the request's job, or its heterogeneous components, validated and with sbatch's defaults.

    `key` is the JSON key of the component list, for error messages.
    """
    job, components = call.body.job, call.body.parts
    if bool(components) == (job is not None):
        raise ApiError(f"expected either job or {key}", Errno.ESLURM_REST_INVALID_JOBS_DESC)
    for component in components or [job]:
        if component.clusters and not {call.config.cluster_name, "all"} & {*component.clusters.split(",")}:
            call.context.warn(
                f"unless this cluster is in a federation, the job will run on {call.config.cluster_name} "
                "regardless of this field",
                "clusters",
            )
        if component.time_limit == 0:  # The job would time out as soon as it starts.
            component.time_limit = NO_VAL
            call.context.warn("'time_limit' of 0 is treated as not set; use -1 for no limit", "time_limit")
        tres_specs = component.tres_per_job, component.tres_per_node, component.tres_per_socket, component.tres_per_task
        if not any("gres" in (text or "") for text in tres_specs) and component.ntasks_per_tres in (0, NO_VAL16):
            for key, text in (("cpus_per_tres", component.cpus_per_tres), ("memory_per_tres", component.mem_per_tres)):
                if text:
                    call.context.warn(f"{key!r} has no effect: the job requests no GPU", key)
    return [apply_sbatch_defaults(component) for component in components or [job]]


def _submit(call: ApiCall) -> Result:
    """Validate the script and working directory, and submit the batch job."""
    components = _prepare_components(call, "jobs")
    components[0].script = call.body.script or components[0].script
    if components[0].bitflags & JobFlag.EXTERNAL_JOB and not components[0].script:
        raise ApiError("FLURM does not support the job flag EXTERNAL_JOB", Errno.ESLURM_NOT_SUPPORTED, "flags")
    if not components[0].script:
        raise ApiError("expected a script for the batch job", source="script")
    if not components[0].script.startswith("#!"):
        raise ApiError("script: expected #! and an interpreter in its first line, such as #!/bin/sh", source="script")
    if "\r" in components[0].script.partition("\n")[0]:
        raise ApiError("script: expected \\n at the ends of lines, found DOS line breaks (\\r)", source="script")
    if not (components[0].work_dir or "").startswith("/"):
        raise ApiError("expected current_working_directory as an absolute path", source="job")
    if len(components) == 1:
        return {"answer": call.rpc(MessageType.REQUEST_SUBMIT_BATCH_JOB, components[0])}
    return {"answer": call.rpc(MessageType.REQUEST_SUBMIT_BATCH_HET_JOB, wire.JobDescriptionList(components))}


def _allocate(call: ApiCall) -> Result:
    """Request a resource allocation without a batch script."""
    components = _prepare_components(call, "hetjob")
    if any(component.script for component in components):
        call.context.warn("'script' has no effect: use job/submit to run a batch script", "script")
    if len(components) == 1:
        return {"answer": call.rpc(MessageType.REQUEST_RESOURCE_ALLOCATION, components[0])}
    response = call.rpc(MessageType.REQUEST_HET_JOB_ALLOCATION, wire.JobDescriptionList(components))
    return {"answer": response.msg[0]}


def _update(call: ApiCall) -> Result:
    """Update the job in the path, and warn about ignored fields and array tasks that were not changed."""
    call.body.job_id_str = format_selected_job(_parse_job_id(call.name))
    if call.body.array_inx and parse_array_throttle(call.body) is None:
        call.context.warn(
            "'array' has no effect in an update, except to set the maximum number of simultaneously running tasks",
            "array",
        )
    if call.body.bitflags & ~JobFlag.RESET_ACCRUE_TIME:
        call.context.warn("'flags' has no effect in an update, except for JOB_ACCRUE_TIME_RESET", "flags")
    results = _array_task_results(call.rpc(MessageType.REQUEST_UPDATE_JOB, call.body))
    for result in (result for result in results if result.error_code):
        call.context.warn(f"{result.job_array_id} was not changed: {errno_text(result.error_code)}")
    return {"results": results}


def _array_task_results(response: Any) -> list[wire.JobArrayError]:
    """Return the per-task results of a response, which exist only if array tasks had different outcomes."""
    return response.job_array if isinstance(response, wire.JobArrayErrors) else []


def _signal_job(call: ApiCall) -> Result:
    """Signal or cancel the job in the path."""
    call.query.jobs_array = [format_selected_job(_parse_job_id(call.name))]
    call.query.flags = call.query.flags or int(KillFlag.FULL_JOB)
    failed = call.rpc(MessageType.REQUEST_KILL_JOBS, call.query).jobs
    if call.context.version < 42:  # Older responses have no status list.
        errors = (result for result in failed if result.error_code not in (0, Errno.ESLURM_ALREADY_DONE))
        call.context.errors += [
            Diagnostic(f"{format_selected_job(result.id)} was not signalled", result.error_code) for result in errors
        ]
    return {"status": failed}


def _signal_jobs(call: ApiCall) -> Result:
    """Signal or cancel the jobs that match the request body, which must have a non-empty filter."""
    request: wire.KillJobs = call.body
    if request.user_id not in (NOBODY, NO_VAL):
        request.user_name = request.user_name or str(request.user_id)
    filters = request.account, request.job_name, request.partition, request.qos, request.reservation, request.wckey
    if "" in (*filters, request.nodelist):
        raise ApiError("filters must not be empty; omit the filters that you do not need")
    if not any((*filters, request.jobs_array, request.user_name, request.nodelist, request.state != JOB_STATE_END)):
        raise ApiError("expected a list of jobs or a filter such as user_name")
    if not all(request.jobs_array):
        raise ApiError("jobs: a job id must not be empty", source="jobs")
    return {"status": call.rpc(MessageType.REQUEST_KILL_JOBS, request).jobs}


def _send_requeue(call: ApiCall, name: str, flags: int) -> list[wire.JobArrayError]:
    """Requeue one job and return any per-task results."""
    request = wire.RequeueJob(job_id_str=format_selected_job(_parse_job_id(name)), flags=flags)
    return _array_task_results(call.rpc(MessageType.REQUEST_JOB_REQUEUE, request))


def _requeue_job(call: ApiCall) -> Result:
    """Requeue the job in the URL path with the query's options: Hold, SpecialExit or Incomplete."""
    options = [name for name, is_set in vars(call.query).items() if is_set]
    return {"status": _send_requeue(call, call.name, enums.REQUEUE.read(options, call.context))}


def _requeue_jobs(call: ApiCall) -> Result:
    """Requeue each job in the request body, reporting failures without stopping."""
    if not call.body.jobs:
        raise ApiError("expected the jobs to requeue", source="jobs")
    results = []
    for name in [format_selected_job(_parse_job_id(item)) for item in call.body.jobs]:
        try:
            results.append(_send_requeue(call, name, call.body.flags))
        except PersistentRpcError as error:
            call.context.errors.append(Diagnostic(f"{name} was not requeued", error.code, "jobs"))
    return {"status": [item for item in results if item]}


def _submitted_job_id(record: Any) -> int:
    """Return the job ID from a submit or allocation response, in any release's format."""
    response = record.answer
    return int(
        response.job_id or (response.step if isinstance(response, wire.SubmitResponse) else response.step_id).job_id
    )


def _add_show_flags(query: Any, flags: int) -> None:
    """Add a REST request's show flags, such as ALL, to the default flags of its parsed query."""
    query.flags |= flags


INFO_QUERY = RecordCodec(
    "changed_since",
    Row("update_time", UNIX_TIME),
    Row("flags", enums.SHOW, put=_add_show_flags),
    factory=with_defaults(update_time=0, flags=int(ShowFlag.DETAIL)),
)
JOBS = Row("jobs", ListOf(JOB)), Row("last_backfill", TIMESTAMP), Row("last_update", TIMESTAMP)
_STATE = RecordCodec("job_state", Row("job_id", TEXT, itemgetter(0)), Row("state", enums.JOB_STATE, itemgetter(1)))
_STATE_QUERY = RecordCodec("states_of", Row("job_id", TEXTS), factory=with_defaults(job_id=[]))

_SUBMISSION = RecordCodec(
    "job_submit_req",
    Row("script", TEXT),
    Row("jobs", ListOf(BATCH_JOB), "parts"),
    Row("job", BATCH_JOB),
    factory=with_defaults(script=None, parts=None, job=None),
)
_ALLOCATION = RecordCodec(
    "job_alloc_req",
    Row("hetjob", ListOf(JOB_DESCRIPTION), "parts"),
    Row("job", JOB_DESCRIPTION),
    factory=with_defaults(parts=None, job=None),
)
_ALLOCATED = Row("job_id", U32, _submitted_job_id), Row("job_submit_user_msg", TEXT, "answer.job_submit_user_msg")
_SUBMITTED = (*_ALLOCATED, Row("step_id", STEP, lambda record: BATCH_STEP))
_RESULT = RecordCodec(
    "job_submit_response_msg",
    *_SUBMITTED,
    Row("error_code", U32, "answer.error_code"),
    Row("error", _ERROR, "answer.error_code"),
)
_TASK_RESULT = RecordCodec(
    "job_array_response",
    Row("job_id", U32, lambda result: int(result.job_array_id.partition("_")[0])),
    Row("step_id", TEXT, "job_array_id"),
    Row("error", _ERROR, "error_code"),
    Row("error_code", U32),
    Row("why", TEXT, "err_msg"),
)
_UPDATED = (
    Row("results", ListOf(_TASK_RESULT)),
    *(Row(key, TEXT, lambda record: None, until=41) for key in ("job_id", "step_id", "job_submit_user_msg")),
)
_SIGNAL_RESULT = RecordCodec(
    "kill_jobs_resp_job",
    Row("error.string", _ERROR, "error_code"),
    Row("error.code", U32, "error_code"),
    Row("error.message", TEXT, "error_msg"),
    Row("step_id", TEXT, lambda result: format_selected_job(result.id)),
    Row("job_id", LIMIT32, "real_job_id"),
    Row("federation.sibling", TEXT, "sibling_name"),
)
_SIGNAL = RecordCodec("signal", Row("signal", SIGNAL), Row("flags", enums.KILL), factory=default_kill_request)
_REQUEUE_QUERY = RecordCodec("requeue", *(Row(name, BOOL) for name in ("Incomplete", "Hold", "SpecialExit")))
_REQUEUE_BODY = RecordCodec(
    "requeue_req", Row("flags", enums.REQUEUE), Row("jobs", TEXTS), factory=with_defaults(flags=0, jobs=[])
)

OPERATIONS = (
    Operation("GET jobs/", "get_jobs", "List the jobs visible to the user", _get_jobs, JOBS, INFO_QUERY),
    Operation("GET jobs/state/", "get_jobs_state", "List job ids and states", _get_states,
        (Row("jobs", ListOf(_STATE)),), _STATE_QUERY),
    Operation("POST job/submit", "post_job_submit", "Submit a batch job", _submit,
        (Row("result", _RESULT, lambda record: record, until=41), *_SUBMITTED), body=_SUBMISSION),
    Operation("POST job/allocate", "post_job_allocate", "Allocate resources without a script", _allocate,
        _ALLOCATED, body=_ALLOCATION, since=41),
    Operation("GET job/{job_id}", "get_job", "Get a job with its array tasks or components", _get_job, JOBS,
        INFO_QUERY),
    Operation("GET resources/{job_id}", "get_resources", "Get a job's resources per node", _get_resources,
        (Row("nodes", ListOf(NODE_LAYOUT)),), since=44),
    Operation("POST job/{job_id}", "post_job", "Update, hold or release a job", _update, _UPDATED, body=JOB_UPDATE),
    Operation("DELETE job/{job_id}", "delete_job", "Cancel or signal a job", _signal_job,
        (Row("status", ListOf(_SIGNAL_RESULT), since=42),), _SIGNAL),
    Operation("DELETE jobs/", "delete_jobs", "Cancel or signal jobs that match a filter", _signal_jobs,
        (Row("status", ListOf(_SIGNAL_RESULT)),), body=KILL_JOBS),
    Operation("GET job/{job_id}/requeue", "get_job_requeue", "Requeue a job", _requeue_job,
        (Row("status", ListOf(_TASK_RESULT)),), _REQUEUE_QUERY, since=45),
    Operation("POST jobs/requeue", "post_jobs_requeue", "Requeue several jobs", _requeue_jobs,
        (Row("status", ListOf(ListOf(_TASK_RESULT))),), body=_REQUEUE_BODY, since=45),
)  # fmt: skip
