"""Conversion of the core's replies to the responses that slurmctld sends for state-changing RPCs."""

import errno as system
from enum import Enum, auto

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.effects import (
    CrontabSet,
    Done,
    FutureNodeAssigned,
    Rejected,
    Reply,
    ReservationCreated,
    Results,
    Submitted,
    TargetResult,
)
from flurm.core.jobs.targets import format_tasks, parse_target
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.state_cache import StateCache
from flurm.slurm.step_ids import to_selected_step
from protocol import messages as wire
from protocol.constants import BATCH_STEP, NO_VAL, KillFlag, MessageType
from protocol.errno import Errno, errno_text
from protocol.versions import Version


class ResponseForm(Enum):
    """The kind of response that reports the success or rejection of a request."""

    RETURN_CODE = auto()
    """A return code, or a list of codes if array tasks have different outcomes."""
    TEXT = auto()
    """Like RETURN_CODE, but from 23.02 on always with a message, even an empty one."""
    OPTIONAL_TEXT = auto()
    """A return code. A message may accompany it only from 23.02 on."""
    SINGLE_CODE = auto()
    """One return code, even for an array: success if any task succeeded."""
    JOBS = auto()
    """A list of the jobs that failed, or of all jobs if the request is verbose."""
    TRES_LIST = auto()
    """The list of tracked resources."""
    ALLOCATION = auto()
    """The new job's allocation, which may be pending, or a return code if the job is rejected."""
    CLOSE_IF_BUSY = auto()
    """A return code, but an overloaded controller closes the connection instead. slurmd 22.05 treats any error code as
    final and retries only after a closed connection.
    """
    NONE = auto()
    """The sender ignores the outcome. Newer senders expect an immediate 0; older ones close without reading."""


def rc_response(code: int) -> RpcResponse:
    """Build a RESPONSE_SLURM_RC with an error code, or 0 for success."""
    return MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(int(code) & 0xFFFFFFFF)


_MAX_CLOCK_SKEW_S = 600
"""With a larger skew, two controllers would not both accept one client's credentials."""
NO_CHANGE = rc_response(Errno.SLURM_NO_CHANGE_IN_DATA)


def is_unchanged(last_update_s: int, changed_s: int, now_s: int) -> bool:
    """Return whether the data that a client fetched at `last_update_s` is still current.

    A time in the near future comes from a controller whose clock is ahead, so the data counts as changed.
    """
    return last_update_s > changed_s and not now_s < last_update_s <= now_s + _MAX_CLOCK_SKEW_S


STANDBY = int(Errno.ESLURM_IN_STANDBY_USE_BACKUP)
"""The error from a controller that is not the active leader.

Clients then try the next one. After ESLURM_IN_STANDBY_MODE, 22.05 clients would first sleep for a minute.
"""


def errno_of_unavailable(reason_name: str) -> int:
    """Return the error code for a command that could not be committed, given its Raft `RejectReason` name."""
    return _UNAVAILABLE.get(reason_name, STANDBY)


_UNAVAILABLE = {
    "STORAGE_FULL": system.ENOSPC,
    "BUSY": system.EAGAIN,
    "NOT_LEADER": STANDBY,
    "STORAGE_FAILED": int(Errno.ESLURM_WRITING_TO_FILE),
    "TOO_LARGE": int(Errno.ESLURM_PATHNAME_TOO_LONG),
}


def to_wire(form: ResponseForm, reply: Reply, context: Context, request: object = None) -> RpcResponse:
    """Convert the state machine's reply to a command into a Slurm RPC response of the given form."""
    match reply:
        case Submitted(job_id, message):
            return MessageType.RESPONSE_SUBMIT_BATCH_JOB, _build_submit_response(job_id, message)
        case ReservationCreated(name):
            return MessageType.RESPONSE_CREATE_RESERVATION, wire.ReservationName(name)
        case CrontabSet():
            return MessageType.RESPONSE_UPDATE_CRONTAB, _build_crontab_response(reply)
        case Rejected(code, text):
            return _build_code_response(form, errno_for(code), text, context)
        case Results(results) if form is ResponseForm.JOBS:
            return MessageType.RESPONSE_KILL_JOBS, _build_kill_response(results, request)
        case Results(results) if form is ResponseForm.SINGLE_CODE:
            return _build_code_response(form, _combine_codes(results), None, context)
        case Results(results):
            return MessageType.RESPONSE_JOB_ARRAY_ERRORS, _build_array_errors(results)
        case FutureNodeAssigned(name):
            return MessageType.RESPONSE_NODE_REGISTRATION, _build_registration_response(context, name)
        case Done() if form is ResponseForm.TRES_LIST:
            return MessageType.RESPONSE_NODE_REGISTRATION, _build_registration_response(context)
    return _build_code_response(form, 0, None, context)


def add_plugin_message(response: RpcResponse, message: str) -> RpcResponse:
    """Add the job submit plugins' message to the response to an update that they accepted.

    For an array, only the successful tasks get the message, because clients would print it in place of an error.
    """
    match response[1]:
        case wire.ReturnCodeText() as body:
            body.err_msg = f"{message}\n{body.err_msg or errno_text(body.return_code)}" if body.return_code else message
        case wire.JobArrayErrors() as body:
            for entry in body.job_array:
                entry.err_msg = entry.err_msg if entry.error_code else message
    return response


def errno_for(refusal: Refusal) -> int:
    """Return the error code of a rejection: Slurm's if Slurm defines the name, otherwise the system's."""
    slurm_errno = Errno.__members__.get(refusal.value)
    return int(slurm_errno) & 0xFFFFFFFF if slurm_errno is not None else int(getattr(system, refusal.value))


def _build_code_response(form: ResponseForm, code: int, text: str | None, context: Context) -> RpcResponse:
    """Build a return code response, with a message if the form and the protocol version call for one."""
    is_newer = context.version >= Version.V23_02
    if (text and (is_newer or form is not ResponseForm.OPTIONAL_TEXT)) or (form is ResponseForm.TEXT and is_newer):
        return MessageType.RESPONSE_SLURM_RC_MSG, wire.ReturnCodeText(return_code=code, err_msg=text)
    return rc_response(code)


def _combine_codes(results: tuple[TargetResult, ...]) -> int:
    """Return 0 if any result is a success, otherwise the first error code."""
    codes = [errno_for(result.code) if result.code else 0 for result in results]
    return 0 if 0 in codes else codes[0]


def _build_submit_response(job_id: int, message: str | None) -> wire.SubmitResponse:
    """Build the response to a batch submission. `message` is shown to the submitting user."""
    step = wire.StepId(job_id=job_id, step_id=BATCH_STEP, step_het_comp=NO_VAL)
    return wire.SubmitResponse(job_id=job_id, step=step, job_submit_user_msg=message)


def _build_crontab_response(reply: CrontabSet) -> wire.CrontabUpdateResponse:
    """Build scrontab's update response: the new job IDs, or the error and the lines that caused it."""
    if reply.refusal is None:
        return wire.CrontabUpdateResponse(jobids=list(reply.job_ids))
    lines = "{}-{}".format(*reply.lines) if reply.lines else None
    return wire.CrontabUpdateResponse(reply.refusal.text, failed_lines=lines, return_code=errno_for(reply.refusal.code))


def _build_array_errors(results: tuple[TargetResult, ...]) -> wire.JobArrayErrors:
    """Group array tasks by error code, in the notation that scontrol prints: `12_0-3,7`."""
    tasks: dict[tuple[int, int], int] = {}
    for result in results:
        target, code = parse_target(result.target), errno_for(result.code) if result.code else 0
        if target is not None:
            tasks[target.job_id, code] = tasks.get((target.job_id, code), 0) | (target.tasks or 0)
    by_first_task = sorted(tasks.items(), key=lambda item: item[1] & -item[1])
    errors = [
        wire.JobArrayError(error_code=code, job_array_id=f"{job_id}_{format_tasks(mask)}" if mask else str(job_id))
        for (job_id, code), mask in by_first_task
    ]
    return wire.JobArrayErrors(job_array=errors)


def _build_kill_response(results: tuple[TargetResult, ...], request: object) -> wire.KillJobsResponse:
    """List the jobs that could not be signalled, or all jobs for `scancel --verbose`."""
    jobs, is_verbose = [], isinstance(request, wire.KillJobs) and request.flags & KillFlag.JOBS_VERBOSE
    for result in results:
        if (result.code is None and not is_verbose) or (target := parse_target(result.target)) is None:
            continue
        code = 0 if result.code is None else errno_for(result.code)
        text = errno_text(code) if code else None
        jobs.append(wire.KillJobResult(code, text, to_selected_step(target), real_job_id=target.job_id))
    return wire.KillJobsResponse(jobs=jobs)


_TRES_LIST_CACHE = StateCache[None, list[wire.DbTresNoalloc]]("node_order shape_version")
"""Cached because building the list scans all nodes, and every node requests it."""


def _build_registration_response(context: Context, name: str | None = None) -> wire.NodeRegistrationResponse:
    """Build the response to a node registration, which lists the tracked resources."""
    cached = _TRES_LIST_CACHE.for_state(context.cluster)
    if None not in cached:
        cached[None] = _build_tres_list(context.cluster)
    return wire.NodeRegistrationResponse(tres_list=cached[None], node_name=name)


def _build_tres_list(cluster: Cluster) -> list[wire.DbTresNoalloc]:
    """List the standard TRES with Slurm's fixed IDs and their cluster totals."""
    nodes = cluster.nodes.values()
    cpus = sum(node.cpus for node in nodes)
    rows = (
        (1, "cpu", None, cpus),
        (2, "mem", None, sum(node.real_memory_mib for node in nodes)),
        (3, "energy", None, 0),
        (4, "node", None, len(cluster.nodes)),
        (5, "billing", None, cpus),
        (6, "fs", "disk", 0),
        (7, "vmem", None, 0),
        (8, "pages", None, 0),
    )
    return [wire.DbTresNoalloc(id=tres_id, type=kind, name=name, count=count) for tres_id, kind, name, count in rows]
