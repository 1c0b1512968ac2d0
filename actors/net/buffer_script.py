"""The two functions of burst_buffer.lua that a client waits for: the look at a new job, and `scontrol show bbstat`.

They run in front of the managers, as job submit plugins do, and nothing of them is replicated. A connection handler
waits for its own call, which has a keeper of its own and a time limit. So many run at once; who comes then is told so.
"""

from __future__ import annotations

from queue import Empty, SimpleQueue

import structlog

from actors.net.user_pool import UserPool
from actors.programs import buffers
from actors.programs.runner import Ended, Keeper, KeeperGone
from flurm.bridge.buffers.calls import MOST_TOLD, Answered, Asked, of_job
from flurm.bridge.calls import Answer, Call
from flurm.bridge.context import Context
from flurm.core.buffers.stages import terms_of
from flurm.core.commands import SetCrontab, SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs import acceptance, arrays, entitlement
from flurm.core.records.buffers import PLUGIN, Function
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from protocol.constants import MessageType
from protocol.messages import BurstBufferStatusRequest, BurstBufferStatusResponse

__all__ = ["BufferScript", "has_a_say"]

MOST_SUBMISSIONS, MOST_STATUSES = 16, 4
GRACE_S = 5
"""For a keeper to start, and to tell that it has killed."""

log = structlog.get_logger(__name__)


def has_a_say(record: object, call: object) -> bool:
    """Whether the script is asked before a request is carried out, at a site that has one."""
    return isinstance(record, BurstBufferStatusRequest) or bool(_submissions(call))


def _submissions(call: object) -> list[SubmitJob]:
    command = call.command if isinstance(call, Call) else None
    every = [job for _, job in command.entries] if isinstance(command, SetCrontab) else [command]
    return [each for each in every if isinstance(each, SubmitJob) and each.spec.buffer_bytes is not None]


class BufferScript:
    """Shared by all handlers."""

    def __init__(self) -> None:
        self._submissions = UserPool(MOST_SUBMISSIONS)
        self._statuses = UserPool(MOST_STATUSES)

    def ask(self, record: object, call: object, context: Context) -> Answer | Rejected | None:
        """What its sender is told in place of what the request has come to; None where that stands."""
        is_status = isinstance(record, BurstBufferStatusRequest)
        places = self._statuses if is_status else self._submissions
        if not places.acquire(context.uid):
            return Rejected(Refusal.MAX_JOBS)
        try:
            if isinstance(record, BurstBufferStatusRequest):
                return _status(record, context)
            assert isinstance(call, Call)
            brought = getattr(call.command, "blobs", {})
            return next(filter(None, (_refusal(each, brought, context) for each in _submissions(call))), None)
        finally:
            places.release(context.uid)


def _status(request: BurstBufferStatusRequest, context: Context) -> Answer:
    asked = Asked(Function.GET_STATUS, (str(context.uid), str(context.gid), *(each or "" for each in request.argv)))
    answer, _ = _called(asked, terms_of(context.cluster).other_s, context)
    text = f"Error running {Function.GET_STATUS}\n" if answer.has_failed else answer.text
    return MessageType.RESPONSE_BURST_BUFFER_STATUS, BurstBufferStatusResponse(text)


def _refusal(command: SubmitJob, brought: dict[str, bytes], context: Context) -> Rejected | None:
    """The script sees the job as it would be, with the id that is next. Of its errors users are told nothing."""
    cluster = context.cluster
    if (refusal := acceptance.check_rules(cluster, command)) is not None:
        return refusal
    spec, job_id = entitlement.completed(cluster, command.spec), cluster.next_job_id
    array = None if command.array is None else arrays.new_array(job_id, command.array)
    job = Job(job_id, spec, command.script, array=array, partition=spec.partitions[0], submit_s=context.now_s)
    asked = of_job(Function.JOB_PROCESS, job, cluster, lambda digest: brought.get(digest) or context.read_blob(digest))
    answer, has_returned = _called(asked, terms_of(cluster).validate_s, context)
    if not answer.has_failed:
        return None
    text = f"{PLUGIN}: {answer.text[:MOST_TOLD]}" if has_returned and answer.text else None
    return Rejected(Refusal.INVALID_BURST_BUFFER_REQUEST, text)


def _called(asked: Asked, limit_s: int, context: Context) -> tuple[Answered, bool]:
    """No longer than a client waits."""
    limit_s = min(limit_s or context.config.message_timeout, context.config.message_timeout)
    try:
        ended = _run(buffers.order_of(asked, 0, limit_s, context.cluster, context.config), limit_s + GRACE_S)
    except OSError as error:
        ended = Ended(0, error=str(error))
    answer, has_returned = buffers.answered(asked.function, None, ended.answer, ended.status, ended.error)
    if not has_returned:
        log.error("burst buffer script failed", program=asked.function.value, reason=answer.text, printed=ended.output)
    return answer, has_returned


def _run(order: dict[str, object], patience_s: int) -> Ended:
    told: SimpleQueue[Ended | KeeperGone] = SimpleQueue()
    keeper = Keeper(0, told.put)
    try:
        keeper.begin(order)
        ended = told.get(timeout=patience_s)
    except Empty:
        return Ended(0, error="the script runner process does not respond")
    finally:
        keeper.close()
    return ended if isinstance(ended, Ended) else Ended(0, error="the script runner process exited")
