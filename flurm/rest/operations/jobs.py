"""Jobs of the controller: list, submit, change, signal, requeue."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Any

from flurm.bridge.jobs.new_values import throttle
from flurm.bridge.readable import make_readable
from flurm.bridge.step_ids import job_name
from flurm.bridge.task_lists import task_ids
from flurm.core.records.bits import bits_of
from flurm.net.persistent import TurnedDown
from flurm.rest.calls import Call, Operation, Result, with_defaults
from flurm.rest.kinds import BOOL, LIMIT32, MOMENT, SECONDS, TEXT, TEXTS, U32, texts_of
from flurm.rest.scene import Failure, Remark
from flurm.rest.shapes import Many, Row, Shape
from flurm.rest.tables import words
from flurm.rest.tables.common import SIGNAL, STEP, job_named
from flurm.rest.tables.descriptions import BATCH_JOB, CHANGE, DESCRIPTION, SIGNALLED, completed, signal_request
from flurm.rest.tables.holdings import LAYOUT
from flurm.rest.tables.jobs import JOB, id_of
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

__all__ = ["JOBS", "OPERATIONS", "SINCE"]

_ERROR = TEXT._replace(write=lambda number, _: errno_text(number))


def _named(text: str) -> wire.SelectedStep:
    try:
        named = job_named(text)
    except ValueError as error:
        raise Failure(f"job_id: {error}", source="job_id") from None
    if named.step_id.step_id != NO_VAL:
        raise Failure("job_id: expected a job id, not a step id", source="job_id")
    return named


def _listed(answer: wire.JobInfoResponse, jobs: Iterable[wire.JobInfo]) -> Result:
    make_readable(answer)  # documents hold Unicode only
    return {"jobs": jobs, "last_backfill": answer.last_backfill, "last_update": answer.last_update}


def _jobs(call: Call) -> Result:
    try:
        answer = call.ask(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(call.query.update_time, call.query.flags))
    except TurnedDown as refusal:
        if refusal.number != Errno.SLURM_NO_CHANGE_IN_DATA:
            raise
        call.scene.warn("no job has changed since update_time", "update_time")
        answer = wire.JobInfoResponse()
    return _listed(answer, answer.jobs)


def _job(call: Call) -> Result:
    return _one(call, call.query.flags)


def _one(call: Call, flags: int) -> Result:
    named = _named(call.name)
    request = wire.JobIdRequest(named.step_id.job_id, named.step_id, flags)
    answer = call.ask(MessageType.REQUEST_JOB_INFO_SINGLE, request)
    if not (jobs := [job for job in answer.jobs if _is_meant(job, named)]):
        raise TurnedDown(Errno.ESLURM_INVALID_JOB_ID)
    return _listed(answer, jobs)


def _is_meant(job: wire.JobInfo, named: wire.SelectedStep) -> bool:
    if named.array_task_id != NO_VAL:
        return named.array_task_id in (job.array_task_id, *task_ids(job.array_task_str or ""))
    return named.het_job_offset in (NO_VAL, job.het_job_offset)


def _resources(call: Call) -> Result:
    step = _named(call.name).step_id
    if not call.name.isdecimal():
        step.job_id = id_of(_one(call, 0)["jobs"][0])
    return {"nodes": call.ask(MessageType.REQUEST_RESOURCE_LAYOUT, wire.JobIdRequest(step.job_id, step)).nodes}


def _states(call: Call) -> Result:
    named = map(_named, texts_of(call.query.job_id))
    items = [wire.JobStateItem(each.step_id.job_id, each.array_task_id, each.het_job_offset) for each in named]
    answer = call.ask(MessageType.REQUEST_JOB_STATE, wire.JobStateRequest(items))
    return {"jobs": ((name, job.state) for job in answer.jobs for name in _task_names(job))}


def _task_names(job: wire.JobStateInfo) -> Iterator[str]:
    if not job.array_job_id:
        return iter([str(job.job_id)])
    tasks = bits_of(job.array_task_id_bitmap.mask) if job.array_task_id_bitmap else [job.array_task_id]
    return (f"{job.array_job_id}_{task}" for task in tasks)


def _parts(call: Call, key: str) -> list[wire.JobDescription]:
    """The one job of a request, or the parts of a heterogeneous one."""
    job, parts = call.body.job, call.body.parts
    if bool(parts) == (job is not None):
        raise Failure(f"expected either job or {key}", Errno.ESLURM_REST_INVALID_JOBS_DESC)
    for each in parts or [job]:
        if each.clusters and not {call.config.cluster_name, "all"} & {*each.clusters.split(",")}:
            call.scene.warn(
                f"unless this cluster is in a federation, the job will run on {call.config.cluster_name} "
                "regardless of this field",
                "clusters",
            )
        if each.time_limit == 0:  # the job would be ended as it starts
            each.time_limit = NO_VAL
            call.scene.warn("'time_limit' of 0 is treated as not set; use -1 for no limit", "time_limit")
        asked = each.tres_per_job, each.tres_per_node, each.tres_per_socket, each.tres_per_task
        if not any("gres" in (text or "") for text in asked) and each.ntasks_per_tres in (0, NO_VAL16):
            for key, text in (("cpus_per_tres", each.cpus_per_tres), ("memory_per_tres", each.mem_per_tres)):
                if text:
                    call.scene.warn(f"{key!r} has no effect: the job requests no GPU", key)
    return [completed(each) for each in parts or [job]]


def _submit(call: Call) -> Result:
    parts = _parts(call, "jobs")
    parts[0].script = call.body.script or parts[0].script
    if parts[0].bitflags & JobFlag.EXTERNAL_JOB and not parts[0].script:
        raise Failure("FLURM does not support the job flag EXTERNAL_JOB", Errno.ESLURM_NOT_SUPPORTED, "flags")
    if not parts[0].script:
        raise Failure("expected a script for the batch job", source="script")
    if not parts[0].script.startswith("#!"):
        raise Failure("script: expected #! and an interpreter in its first line, such as #!/bin/sh", source="script")
    if "\r" in parts[0].script.partition("\n")[0]:
        raise Failure("script: expected \\n at the ends of lines, found DOS line breaks (\\r)", source="script")
    if not (parts[0].work_dir or "").startswith("/"):
        raise Failure("expected current_working_directory as an absolute path", source="job")
    if len(parts) == 1:
        return {"answer": call.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, parts[0])}
    return {"answer": call.ask(MessageType.REQUEST_SUBMIT_BATCH_HET_JOB, wire.JobDescriptionList(parts))}


def _allocate(call: Call) -> Result:
    parts = _parts(call, "hetjob")
    if any(each.script for each in parts):
        call.scene.warn("'script' has no effect: use job/submit to run a batch script", "script")
    if len(parts) == 1:
        return {"answer": call.ask(MessageType.REQUEST_RESOURCE_ALLOCATION, parts[0])}
    answer = call.ask(MessageType.REQUEST_HET_JOB_ALLOCATION, wire.JobDescriptionList(parts))
    return {"answer": answer.msg[0]}


def _update(call: Call) -> Result:
    call.body.job_id_str = job_name(_named(call.name))
    if call.body.array_inx and throttle(call.body) is None:
        call.scene.warn(
            "'array' has no effect in an update, except to set the maximum number of simultaneously running tasks",
            "array",
        )
    if call.body.bitflags & ~JobFlag.RESET_ACCRUE_TIME:
        call.scene.warn("'flags' has no effect in an update, except for JOB_ACCRUE_TIME_RESET", "flags")
    results = _results(call.ask(MessageType.REQUEST_UPDATE_JOB, call.body))
    for each in (each for each in results if each.error_code):
        call.scene.warn(f"{each.job_array_id} was not changed: {errno_text(each.error_code)}")
    return {"results": results}


def _results(answer: Any) -> list[wire.JobArrayError]:
    """Where tasks of an array have fared differently."""
    return answer.job_array if isinstance(answer, wire.JobArrayErrors) else []


def _signal_one(call: Call) -> Result:
    call.query.jobs_array = [job_name(_named(call.name))]
    call.query.flags = call.query.flags or int(KillFlag.FULL_JOB)
    failed = call.ask(MessageType.REQUEST_KILL_JOBS, call.query).jobs
    if call.scene.version < 42:  # their answer has no other place for it
        refused = (each for each in failed if each.error_code not in (0, Errno.ESLURM_ALREADY_DONE))
        call.scene.errors += [Remark(f"{job_name(each.id)} was not signalled", each.error_code) for each in refused]
    return {"status": failed}


def _signal_many(call: Call) -> Result:
    request: wire.KillJobs = call.body
    if request.user_id not in (NOBODY, NO_VAL):
        request.user_name = request.user_name or str(request.user_id)
    texts = request.account, request.job_name, request.partition, request.qos, request.reservation, request.wckey
    if "" in (*texts, request.nodelist):
        raise Failure("filters must not be empty; omit the filters that you do not need")
    if not any((*texts, request.jobs_array, request.user_name, request.nodelist, request.state != JOB_STATE_END)):
        raise Failure("expected a list of jobs or a filter such as user_name")
    if not all(request.jobs_array):
        raise Failure("jobs: a job id must not be empty", source="jobs")
    return {"status": call.ask(MessageType.REQUEST_KILL_JOBS, request).jobs}


def _requeued(call: Call, name: str, flags: int) -> list[wire.JobArrayError]:
    request = wire.RequeueJob(job_id_str=job_name(_named(name)), flags=flags)
    return _results(call.ask(MessageType.REQUEST_JOB_REQUEUE, request))


def _requeue_one(call: Call) -> Result:
    wishes = [name for name, is_wished in vars(call.query).items() if is_wished]
    return {"status": _requeued(call, call.name, words.REQUEUE.read(wishes, call.scene))}


def _requeue_many(call: Call) -> Result:
    if not call.body.jobs:
        raise Failure("expected the jobs to requeue", source="jobs")
    found = []
    for name in [job_name(_named(each)) for each in call.body.jobs]:
        try:
            found.append(_requeued(call, name, call.body.flags))
        except TurnedDown as refusal:
            call.scene.errors.append(Remark(f"{name} was not requeued", refusal.number, "jobs"))
    return {"status": [each for each in found if each]}


def _job_id(record: Any) -> int:
    answer = record.answer
    return int(answer.job_id or (answer.step if isinstance(answer, wire.SubmitResponse) else answer.step_id).job_id)


def _put_shown(query: Any, flags: int) -> None:
    query.flags |= flags


SINCE = Shape(
    "changed_since",
    Row("update_time", SECONDS),
    Row("flags", words.SHOW, put=_put_shown),
    make=with_defaults(update_time=0, flags=int(ShowFlag.DETAIL)),
)
JOBS = Row("jobs", Many(JOB)), Row("last_backfill", MOMENT), Row("last_update", MOMENT)
_STATE = Shape("job_state", Row("job_id", TEXT, itemgetter(0)), Row("state", words.JOB_STATE, itemgetter(1)))
_STATES_OF = Shape("states_of", Row("job_id", TEXTS), make=with_defaults(job_id=[]))

_SUBMISSION = Shape(
    "job_submit_req",
    Row("script", TEXT),
    Row("jobs", Many(BATCH_JOB), "parts"),
    Row("job", BATCH_JOB),
    make=with_defaults(script=None, parts=None, job=None),
)
_ALLOCATION = Shape(
    "job_alloc_req",
    Row("hetjob", Many(DESCRIPTION), "parts"),
    Row("job", DESCRIPTION),
    make=with_defaults(parts=None, job=None),
)
_ALLOCATED = Row("job_id", U32, _job_id), Row("job_submit_user_msg", TEXT, "answer.job_submit_user_msg")
_SUBMITTED = (*_ALLOCATED, Row("step_id", STEP, lambda record: BATCH_STEP))
_RESULT = Shape(
    "job_submit_response_msg",
    *_SUBMITTED,
    Row("error_code", U32, "answer.error_code"),
    Row("error", _ERROR, "answer.error_code"),
)
_CHANGED = Shape(
    "job_array_response",
    Row("job_id", U32, lambda each: int(each.job_array_id.partition("_")[0])),
    Row("step_id", TEXT, "job_array_id"),
    Row("error", _ERROR, "error_code"),
    Row("error_code", U32),
    Row("why", TEXT, "err_msg"),
)
_UPDATED = (
    Row("results", Many(_CHANGED)),
    *(Row(key, TEXT, lambda record: None, until=41) for key in ("job_id", "step_id", "job_submit_user_msg")),
)
_NOT_SIGNALLED = Shape(
    "kill_jobs_resp_job",
    Row("error.string", _ERROR, "error_code"),
    Row("error.code", U32, "error_code"),
    Row("error.message", TEXT, "error_msg"),
    Row("step_id", TEXT, lambda each: job_name(each.id)),
    Row("job_id", LIMIT32, "real_job_id"),
    Row("federation.sibling", TEXT, "sibling_name"),
)
_SIGNAL = Shape("signal", Row("signal", SIGNAL), Row("flags", words.KILL), make=signal_request)
_HOW = Shape("requeue", *(Row(name, BOOL) for name in ("Incomplete", "Hold", "SpecialExit")))
_WHICH = Shape("requeue_req", Row("flags", words.REQUEUE), Row("jobs", TEXTS), make=with_defaults(flags=0, jobs=[]))

OPERATIONS = (
    Operation("GET jobs/", "get_jobs", "List the jobs visible to the user", _jobs, JOBS, SINCE),
    Operation("GET jobs/state/", "get_jobs_state", "List job ids and states", _states,
        (Row("jobs", Many(_STATE)),), _STATES_OF),
    Operation("POST job/submit", "post_job_submit", "Submit a batch job", _submit,
        (Row("result", _RESULT, lambda record: record, until=41), *_SUBMITTED), body=_SUBMISSION),
    Operation("POST job/allocate", "post_job_allocate", "Allocate resources without a script", _allocate,
        _ALLOCATED, body=_ALLOCATION, since=41),
    Operation("GET job/{job_id}", "get_job", "Get a job with its array tasks or components", _job, JOBS, SINCE),
    Operation("GET resources/{job_id}", "get_resources", "Get a job's resources per node", _resources,
        (Row("nodes", Many(LAYOUT)),), since=44),
    Operation("POST job/{job_id}", "post_job", "Update, hold or release a job", _update, _UPDATED, body=CHANGE),
    Operation("DELETE job/{job_id}", "delete_job", "Cancel or signal a job", _signal_one,
        (Row("status", Many(_NOT_SIGNALLED), since=42),), _SIGNAL),
    Operation("DELETE jobs/", "delete_jobs", "Cancel or signal jobs that match a filter", _signal_many,
        (Row("status", Many(_NOT_SIGNALLED)),), body=SIGNALLED),
    Operation("GET job/{job_id}/requeue", "get_job_requeue", "Requeue a job", _requeue_one,
        (Row("status", Many(_CHANGED)),), _HOW, since=45),
    Operation("POST jobs/requeue", "post_jobs_requeue", "Requeue several jobs", _requeue_many,
        (Row("status", Many(Many(_CHANGED))),), body=_WHICH, since=45),
)  # fmt: skip
