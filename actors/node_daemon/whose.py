"""Which job a process of this node belongs to (`scontrol pidinfo`), or a connection that goes out from it.

The second is asked by pam_slurm_adopt on another node, of a login whose user has several jobs there.
"""

from __future__ import annotations

from collections.abc import Callable

from actors.node_daemon import messages as m
from actors.node_daemon import usage
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Response, code
from flurm.net.ports import socket_between
from flurm.node.spec import StepKey
from flurm.portable.processes import has_socket
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.messages import JobOfPidResponse, NetworkCallerid, NetworkCalleridResponse, StepId
from protocol.versions import Version

__all__ = ["job_of_connection", "job_of_process"]


def job_of_process(exchange: Exchange, system: NodeSystem) -> Response:
    """REQUEST_JOB_ID."""
    key = _step_with(lambda pid: bool(pid == exchange.record.job_pid), system)
    if key is None:
        return code(Errno.ESLURM_INVALID_JOB_ID)
    return Response(MessageType.RESPONSE_JOB_ID, JobOfPidResponse(job_id=key.job_id, step_id=_id_of(key)))


def job_of_connection(exchange: Exchange, system: NodeSystem) -> Response:
    """REQUEST_NETWORK_CALLERID; to a user, another's connection is of no job."""
    asked: NetworkCallerid = exchange.record
    settings, uid = system.env.settings, exchange.identity.uid
    inode = socket_between(asked.af, (asked.ip_src, asked.port_src), (asked.ip_dst, asked.port_dst))
    key = _step_with(lambda pid: has_socket(pid, inode), system) if inode else None
    may_know = key and uid in (*settings.trusted_uids, system.call(m.STEPS, m.OwnerOf(key.job_id), CALL_TIMEOUT_S))
    step = _id_of(key if key and may_know else StepKey(NO_VAL, step_id=NO_VAL))
    name = f"{settings.node_name}\0".encode() if exchange.frame.version == Version.V22_05 else settings.node_name
    answer = NetworkCalleridResponse(job_id=step.job_id, step_id=step, node_name=name)
    return Response(MessageType.RESPONSE_NETWORK_CALLERID, answer)


def _step_with(is_meant: Callable[[int], bool], system: NodeSystem) -> StepKey | None:
    steps: tuple[StepKey, ...] = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    spool_dir = system.env.settings.spool_dir
    return next((key for key in steps if any(map(is_meant, usage.step_pids(spool_dir, key)))), None)


def _id_of(key: StepKey) -> StepId:
    return StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=key.part)
