"""The handler that passes a gateway's connection to a job's tunnel server (`protocol.tunnels`).

flurmd keeps no part of the tunnel, so it can restart meanwhile.
"""

from __future__ import annotations

import socket
from pathlib import Path

from flurm.node import spool
from flurm.node.daemon import messages as m
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.node.tunnels.launch import SOCKET
from flurm.portable.sockets import NO_SIGNAL, connect_unix
from flurm.slurm.launch.spec import StepKey
from protocol import tunnels
from protocol.errno import Errno
from protocol.extensions import OpenTunnel

__all__ = ["open_tunnel"]


def open_tunnel(request: OpenTunnel, exchange: RpcExchange, system: NodeSystem) -> Response:
    """Pass the request and its connection to the job, if the caller owns it. Root is no exception."""
    job_id, data = request.job_id, bytes(request.data or b"")
    if not 0 < len(data) <= tunnels.MAX_REQUEST_BYTES:
        return rc_response(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    if system.call(m.STEPS, m.GetJobOwner(job_id), CALL_TIMEOUT_S) not in (None, exchange.identity.uid):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    steps: list[StepKey] = [key for key in system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S) if key.job_id == job_id]
    is_starting = request.has_script and not any(key.is_batch for key in steps)
    for key in sorted(steps):
        directory = Path(system.env.settings.spool_dir, key.name)
        if not (key.is_batch or (directory / SOCKET).exists()):
            continue
        plan = spool.read_plan(directory)
        if plan and "tunnel_server" in plan and recorded_owner(plan, exchange.identity) == exchange.identity.uid:
            if _pass_connection(directory, data, exchange.connection):
                return rc_response(0)
            is_starting |= key.is_batch
    return rc_response(tunnels.STARTING if is_starting else tunnels.NO_SERVER)


def _pass_connection(directory: Path, data: bytes, connection: socket.socket) -> bool:
    """Queue a connection at a step's tunnel server without waiting for it, and return whether that succeeded."""
    with socket.socket(socket.AF_UNIX) as channel:
        channel.setblocking(False)
        try:
            connect_unix(channel, directory, SOCKET)
            socket.send_fds(channel, [data], [connection.fileno()], NO_SIGNAL)
        except OSError:
            return False
    return True
