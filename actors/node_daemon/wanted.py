"""Whether a job has this node, for launches that have lain and for files that come before their job.

A daemon that hangs is given up, and its jobs run elsewhere; when it wakes, their launches are still in its sockets. So
what is older than `FRESH_S` when its turn comes is not begun before a controller has been asked. Ages are taken on this
machine alone. The tasks of an srun need none of this: they do not begin without it.
"""

from __future__ import annotations

import time

import msgspec
import structlog

from actors.node_daemon import messages as m
from actors.node_daemon.controllers import refusal, return_code
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange
from flurm.bridge.nodes.answers import TOO_SLOW
from flurm.net import rpc
from flurm.otp import OtpError
from flurm.portable.sockets import has_hung_up, unanswered_s
from flurm.threads import helper
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError, contains, expand
from protocol.messages import Allocation, AllocationInfoRequest, AllocationList
from protocol.messages.common import StepId

__all__ = ["FRESH_S", "NO_PART", "begin", "has_this_node", "part_on_this_node"]

FRESH_S = 1.0
NO_PART = 0
_KEPT_S = 600.0
"""A controller that is back later than that misses the job when this node registers."""
_RUNS_NOWHERE = (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_JOB_PENDING, Errno.ESLURM_ALREADY_DONE)

log = structlog.get_logger(__name__)


def begin(request: m.Launch | m.Prepare, job_id: int, exchange: Exchange, system: NodeSystem, timeout_s: float) -> int:
    """Have the steps process carry out a controller's order; 0, or why not. Where no controller says whether a late one
    still holds, it does for as long as its sender waits for the answer; afterwards it is kept until one says so, for
    slurmctld sends none again when it is back. Raises OtpError."""

    def within(seconds: float) -> int:
        number: int = system.call(
            m.STEPS, msgspec.structs.replace(request, until_s=time.monotonic() + seconds), timeout_s
        )
        return number

    def act_on(word: bool | None) -> int:
        if word:
            return within(CALL_TIMEOUT_S)
        log.warning(
            "discarding a delayed job launch request",
            job=job_id,
            reason="no controller confirmed that the job is still allocated this node"
            if word is None
            else "the job is no longer allocated this node",
        )
        is_script = isinstance(request, m.Launch) and request.spec.key.is_batch
        return 0 if is_script else Errno.ESLURMD_CREDENTIAL_REVOKED  # slurmctld ends the job of a refused one, anywhere

    def keep() -> None:
        try:
            if act_on(_word_at_last(job_id, system)) and isinstance(request, m.Prepare):
                system.env.displays.close(job_id)
        except OtpError as error:
            log.error("job launch failed", job=job_id, reason=str(error))

    connection = exchange.connection
    if not has_hung_up(connection) and (number := within(FRESH_S - unanswered_s(connection))) != TOO_SLOW:
        return number
    word = has_this_node(job_id, system)
    if word is None and has_hung_up(connection):
        helper(f"asks the controller whether job {job_id} is still allocated this node", keep).start()
        return 0
    return act_on(word is not False)


def has_this_node(job_id: int, system: NodeSystem) -> bool | None:
    """What the controller in charge says; None where none does. That may be of a later run: before one comes here the
    node is told to end the earlier, whose launches are void from then on."""
    try:
        answer = _ask(MessageType.REQUEST_JOB_ALLOCATION_INFO, job_id, system)
        if isinstance(answer.body, Allocation):
            return system.env.settings.node_name in expand(answer.body.node_list or "")
    except (rpc.Unreachable, ProtocolError, HostlistError) as error:
        log.info("cannot ask the controller whether a delayed job launch is still valid", job=job_id, reason=str(error))
        return None
    return False if return_code(answer) in _RUNS_NOWHERE else None


def part_on_this_node(job_id: int, system: NodeSystem) -> int | None:
    """The id of the job's part that has this node, else `NO_PART`; None where no controller says. A plain job is its
    own only part, and so is one that is named by another than its first."""
    try:
        answer = _ask(MessageType.REQUEST_HET_JOB_ALLOC_INFO, job_id, system)
        if isinstance(answer.body, AllocationList):
            here = (part for part in answer.body.msg if contains(part.node_list or "", system.env.settings.node_name))
            return next((part.job_id or part.step_id.job_id for part in here), NO_PART)
    except (rpc.Unreachable, ProtocolError, HostlistError) as error:
        log.error("cannot get the components of a heterogeneous job from the controller", job=job_id, reason=str(error))
        return None
    number = return_code(answer)
    if number == Errno.ESLURM_NOT_HET_JOB_LEADER:
        return job_id
    if number in _RUNS_NOWHERE:
        return NO_PART
    log.error(
        "cannot get the components of a heterogeneous job from the controller", job=job_id, reason=refusal(number)
    )
    return None


def _ask(msg_type: MessageType, job_id: int, system: NodeSystem) -> rpc.Answer:
    asked = AllocationInfoRequest(job_id, StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL))
    return system.env.controllers.call(msg_type, asked)


def _word_at_last(job_id: int, system: NodeSystem) -> bool | None:
    """`has_this_node`, once a controller is back; None where none is within `_KEPT_S`."""
    word, until_s = None, time.monotonic() + _KEPT_S
    while word is None and time.monotonic() < until_s:
        time.sleep(FRESH_S)
        word = has_this_node(job_id, system)
    return word
