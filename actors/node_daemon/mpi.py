"""REQUEST_FORWARD_DATA: srun has something for the PMI server of a step here, which is in the step's manager.

The request names a socket in slurmd's spool. Nothing is opened by that name: it only tells which step is meant.
"""

from __future__ import annotations

import re

from actors.node_daemon import messages as m
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Response, code
from flurm.node.pmi import MOST_BYTES
from protocol.constants import NO_VAL
from protocol.errno import Errno
from protocol.messages.common import StepId
from protocol.messages.launch import ForwardData

__all__ = ["pass_on", "step_of"]

_SOCKET = re.compile(r"sock\.pmi2\.([0-9]{1,10})\.([0-9]{1,10})")


def step_of(exchange: Exchange, system: NodeSystem) -> StepId:
    """Which step data is for; job 0 where that is none."""
    found = _SOCKET.fullmatch((exchange.record.address or "").rpartition("/")[2])
    job_id, step_id = map(int, found.groups()) if found else (0, NO_VAL)
    job_id = system.call(m.STEPS, m.PartOf(job_id, exchange.identity.uid), CALL_TIMEOUT_S)
    return StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL)


def pass_on(exchange: Exchange, system: NodeSystem) -> Response:
    """Give the data to the step's manager."""
    record: ForwardData = exchange.record
    step = step_of(exchange, system)
    if len(record.data) > MOST_BYTES:
        return code(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    reached = system.call(m.STEPS, m.ForPmi(step.job_id, step.step_id, record.data), CALL_TIMEOUT_S)
    return code(0 if reached else Errno.ESLURM_INVALID_JOB_ID)
