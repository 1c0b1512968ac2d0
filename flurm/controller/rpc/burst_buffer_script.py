"""The burst_buffer.lua calls that a client waits for: job validation and `scontrol show bbstat`.

Like job submit plugins, they run before the request reaches a manager and are not replicated. Each call has its own
script runner process and a time limit, and the connection handler waits for it. Calls beyond the concurrency limit are
rejected.
"""

from queue import Empty, SimpleQueue

import structlog

from flurm.bridge.burst_buffer.script_calls import MAX_ERROR_LENGTH, ScriptCall, ScriptResult, build_job_call
from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall, RpcResponse
from flurm.controller.scripts import burst_buffer
from flurm.controller.scripts.runner import ProgramResult, ScriptdClient, ScriptdExited
from flurm.core.burst_buffer.stages import get_buffer_settings
from flurm.core.commands import SetCrontab, SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs import access_checks, arrays, validation
from flurm.core.records.burst_buffer import PLUGIN, BufferFunction
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.net.server.user_pool import UserPool
from protocol.constants import MessageType
from protocol.messages import BurstBufferStatusRequest, BurstBufferStatusResponse

MAX_SUBMIT_CALLS, MAX_STATUS_CALLS = 16, 4
GRACE_S = 5
"""Extra time for the script runner to start, and to report that it has killed the script."""

log = structlog.get_logger(__name__)


def needs_burst_buffer_script(record: object, call: object) -> bool:
    """Return whether a request must go through burst_buffer.lua, if the site has one."""
    return isinstance(record, BurstBufferStatusRequest) or bool(_burst_buffer_submissions(call))


def _burst_buffer_submissions(call: object) -> list[SubmitJob]:
    """Return the job submissions in a call that request a burst buffer, including crontab entries."""
    command = call.command if isinstance(call, ManagerCall) else None
    commands = [job for _, job in command.entries] if isinstance(command, SetCrontab) else [command]
    return [item for item in commands if isinstance(item, SubmitJob) and item.spec.buffer_bytes is not None]


class BurstBufferScript:
    """A concurrency-limited caller of burst_buffer.lua, shared by all connection handlers."""

    def __init__(self) -> None:
        """Create separate concurrency limits for burst_buffer.lua's job validation and status calls."""
        self._submit_slots = UserPool(MAX_SUBMIT_CALLS)
        self._status_slots = UserPool(MAX_STATUS_CALLS)

    def intercept(self, record: object, call: object, context: Context) -> RpcResponse | Rejected | None:
        """Run burst_buffer.lua for a status request, or to validate the job submissions in `call`.

        `record` is the decoded RPC. Return a status response or a rejection, or None to proceed.
        """
        is_status = isinstance(record, BurstBufferStatusRequest)
        slots = self._status_slots if is_status else self._submit_slots
        if not slots.acquire(context.uid):
            return Rejected(Refusal.MAX_JOBS)
        try:
            if isinstance(record, BurstBufferStatusRequest):
                return _get_status(record, context)
            assert isinstance(call, ManagerCall)
            blobs = getattr(call.command, "blobs", {})
            return next(
                filter(
                    None, (_validate_job(submission, blobs, context) for submission in _burst_buffer_submissions(call))
                ),
                None,
            )
        finally:
            slots.release(context.uid)


def _get_status(request: BurstBufferStatusRequest, context: Context) -> RpcResponse:
    """Run burst_buffer.lua's status function and build the response to `scontrol show bbstat`."""
    script_call = ScriptCall(
        BufferFunction.GET_STATUS, (str(context.uid), str(context.gid), *(arg or "" for arg in request.argv))
    )
    response, _ = _call_script(script_call, get_buffer_settings(context.cluster).other_s, context)
    text = f"Error running {BufferFunction.GET_STATUS}\n" if response.has_failed else response.text
    return MessageType.RESPONSE_BURST_BUFFER_STATUS, BurstBufferStatusResponse(text)


def _validate_job(command: SubmitJob, blobs: dict[str, bytes], context: Context) -> Rejected | None:
    """Run burst_buffer.lua's validation function on a submission, and return a rejection or None.

    The script sees the job as it would be created, with the next job ID. Errors in the script itself are not shown to
    the user. `blobs` holds the submitted scripts and environments by digest.
    """
    cluster = context.cluster
    if (refusal := validation.check_basic_rules(cluster, command)) is not None:
        return refusal
    spec, job_id = access_checks.resolve_spec(cluster, command.spec), cluster.next_job_id
    array = None if command.array is None else arrays.new_array(job_id, command.array)
    job = Job(job_id, spec, command.script, array=array, partition=spec.partitions[0], submit_s=context.now_s)
    script_call = build_job_call(
        BufferFunction.JOB_PROCESS, job, cluster, lambda digest: blobs.get(digest) or context.read_blob(digest)
    )
    response, has_returned = _call_script(script_call, get_buffer_settings(cluster).validate_s, context)
    if not response.has_failed:
        return None
    text = f"{PLUGIN}: {response.text[:MAX_ERROR_LENGTH]}" if has_returned and response.text else None
    return Rejected(Refusal.INVALID_BURST_BUFFER_REQUEST, text)


def _call_script(script_call: ScriptCall, limit_s: int, context: Context) -> tuple[ScriptResult, bool]:
    """Call a function of burst_buffer.lua, for at most `limit_s` and MessageTimeout.

    Return its response and whether the function returned normally.
    """
    limit_s = min(limit_s or context.config.message_timeout, context.config.message_timeout)
    try:
        result = _run_in_scriptd(
            burst_buffer.build_run_request(script_call, 0, limit_s, context.cluster, context.config), limit_s + GRACE_S
        )
    except OSError as error:
        result = ProgramResult(0, error=str(error))
    response, has_returned = burst_buffer.parse_call_result(
        script_call.function, None, result.answer, result.status, result.error
    )
    if not has_returned:
        log.error(
            "burst buffer script failed",
            program=script_call.function.value,
            reason=response.text,
            printed=result.output,
        )
    return response, has_returned


def _run_in_scriptd(request: dict[str, object], timeout_s: int) -> ProgramResult:
    """Run one program in a new script runner process and wait for the result."""
    results: SimpleQueue[ProgramResult | ScriptdExited] = SimpleQueue()
    scriptd = ScriptdClient(0, results.put)
    try:
        scriptd.begin(request)
        result = results.get(timeout=timeout_s)
    except Empty:
        return ProgramResult(0, error="the script runner process does not respond")
    finally:
        scriptd.close()
    return result if isinstance(result, ProgramResult) else ProgramResult(0, error="the script runner process exited")
