"""Lookup of the job that owns a process (`scontrol pidinfo`) or an outgoing connection on this node.

pam_slurm_adopt on another node asks about the connection when a login's user has several jobs there.
"""

from collections.abc import Callable

from flurm.net.ports import socket_inode
from flurm.node.daemon import messages as m
from flurm.node.daemon import usage
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.portable.processes import has_socket
from flurm.slurm.launch.spec import StepKey
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.messages import JobOfPidResponse, NetworkCallerid, NetworkCalleridResponse, StepId
from protocol.versions import Version


def job_of_process(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle REQUEST_JOB_ID: reply with the job and step that a PID belongs to."""
    key = _find_step_by_pid(lambda pid: bool(pid == exchange.record.job_pid), system)
    if key is None:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    return Response(MessageType.RESPONSE_JOB_ID, JobOfPidResponse(job_id=key.job_id, step_id=_to_step_id(key)))


def job_of_connection(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle REQUEST_NETWORK_CALLERID: reply with the job that owns a TCP connection.

    An unprivileged user gets no job for another user's connection.
    """
    request: NetworkCallerid = exchange.record
    settings, uid = system.env.settings, exchange.identity.uid
    inode = socket_inode(request.af, (request.ip_src, request.port_src), (request.ip_dst, request.port_dst))
    key = _find_step_by_pid(lambda pid: has_socket(pid, inode), system) if inode else None
    is_authorized = key and uid in (
        *settings.trusted_uids,
        system.call(m.STEPS, m.GetJobOwner(key.job_id), CALL_TIMEOUT_S),
    )
    step = _to_step_id(key if key and is_authorized else StepKey(NO_VAL, step_id=NO_VAL))
    name = f"{settings.node_name}\0".encode() if exchange.frame.version == Version.V22_05 else settings.node_name
    response = NetworkCalleridResponse(job_id=step.job_id, step_id=step, node_name=name)
    return Response(MessageType.RESPONSE_NETWORK_CALLERID, response)


def _find_step_by_pid(matches: Callable[[int], bool], system: NodeSystem) -> StepKey | None:
    """Return the first step that has a PID for which `matches` is true, or None."""
    steps: tuple[StepKey, ...] = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    spool_dir = system.env.settings.spool_dir
    return next((key for key in steps if any(map(matches, usage.step_pids(spool_dir, key)))), None)


def _to_step_id(key: StepKey) -> StepId:
    """Convert flurmd's step key to Slurm's wire step ID, dropping the restart count."""
    return StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=key.component)
