"""REQUEST_FORWARD_DATA: data from srun for the PMI server in a step's stepd.

The request names a socket in slurmd's spool. The name only identifies the step and is never opened.
"""

import re

from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from protocol.constants import NO_VAL
from protocol.errno import Errno
from protocol.messages.common import StepId
from protocol.messages.launch import ForwardData
from protocol.pmi import MAX_KVS_BYTES

_SOCKET = re.compile(r"sock\.pmi2\.([0-9]{1,10})\.([0-9]{1,10})")


def target_step(exchange: RpcExchange, system: NodeSystem) -> StepId:
    """Return the step that forwarded PMI data is for, with job ID 0 if the address names none."""
    match = _SOCKET.fullmatch((exchange.record.address or "").rpartition("/")[2])
    job_id, step_id = map(int, match.groups()) if match else (0, NO_VAL)
    job_id = system.call(m.STEPS, m.ResolveComponent(job_id, exchange.identity.uid), CALL_TIMEOUT_S)
    return StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL)


def forward_pmi_data(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Pass srun's PMI data to the step's stepd."""
    record: ForwardData = exchange.record
    step = target_step(exchange, system)
    if len(record.data) > MAX_KVS_BYTES:
        return rc_response(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    reached = system.call(m.STEPS, m.SendPmiData(step.job_id, step.step_id, record.data), CALL_TIMEOUT_S)
    return rc_response(0 if reached else Errno.ESLURM_INVALID_JOB_ID)
