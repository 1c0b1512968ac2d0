"""Launches that have lain: whether their job still has this node.

A daemon that hangs is given up, and its jobs run elsewhere; when it wakes, their launches are still in its sockets. So
what is older than `FRESH_S` when its turn comes is not begun before a controller has been asked. Ages are taken on this
machine alone. The tasks of an srun need none of this: they do not begin without it.
"""

from __future__ import annotations

import time

import msgspec
import structlog

from actors.node_daemon import messages as m
from actors.node_daemon.controllers import return_code
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange
from flurm.bridge.nodes.answers import TOO_SLOW
from flurm.net import rpc
from flurm.portable.sockets import has_hung_up, unanswered_s
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError, expand
from protocol.messages import Allocation, AllocationInfoRequest
from protocol.messages.common import StepId

__all__ = ["FRESH_S", "begin", "has_this_node"]

FRESH_S = 1.0
_RUNS_NOWHERE = (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_JOB_PENDING, Errno.ESLURM_ALREADY_DONE)

log = structlog.get_logger(__name__)


def begin(request: m.Launch | m.Prepare, job_id: int, exchange: Exchange, system: NodeSystem, timeout_s: float) -> int:
    """Have the steps process carry out a controller's order; 0, or why not. Where no controller says whether a late one
    still holds, it does for as long as its sender waits for the answer. Raises OtpError."""

    def within(seconds: float) -> int:
        number: int = system.call(
            m.STEPS, msgspec.structs.replace(request, until_s=time.monotonic() + seconds), timeout_s
        )
        return number

    connection = exchange.connection
    if not has_hung_up(connection) and (number := within(FRESH_S - unanswered_s(connection))) != TOO_SLOW:
        return number
    word = has_this_node(job_id, system)
    if word is False or (word is None and has_hung_up(connection)):
        log.warning("late launch not begun", job=job_id, reason="nobody waits" if word is None else "not here any more")
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    return within(CALL_TIMEOUT_S)


def has_this_node(job_id: int, system: NodeSystem) -> bool | None:
    """What the controller in charge says; None where none does. That may be of a later run: before one comes here the
    node is told to end the earlier, whose launches are void from then on."""
    asked = AllocationInfoRequest(job_id, StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL))
    try:
        answer = system.env.controllers.call(MessageType.REQUEST_JOB_ALLOCATION_INFO, asked)
        if isinstance(answer.body, Allocation):
            return system.env.settings.node_name in expand(answer.body.node_list or "")
    except (rpc.Unreachable, ProtocolError, HostlistError) as error:
        log.info("no word on a late launch", job=job_id, reason=str(error))
        return None
    return False if return_code(answer) in _RUNS_NOWHERE else None
