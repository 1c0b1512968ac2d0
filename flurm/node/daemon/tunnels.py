"""The handler that passes a gateway's connection to a job's tunnel server (`protocol.tunnels`).

flurmd keeps no part of the tunnel, so it can restart meanwhile.
"""

import contextlib
import json
import socket
from pathlib import Path

from flurm.net.hosts import LOCALHOST
from flurm.net.server.tls_connections import ServerConnection
from flurm.node import spool
from flurm.node.daemon import messages as m
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.node.tunnels.launch import SOCKET
from flurm.node.tunnels.tls_relay import RELAY_OP
from flurm.portable.sockets import NO_SIGNAL, connect_unix
from flurm.slurm.launch.spec import StepKey
from protocol import tunnels
from protocol.errno import Errno
from protocol.extensions import OpenTunnel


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
            connection = exchange.connection
            if (
                _pass_through_relay(directory, data, connection, system)
                if isinstance(connection, ServerConnection)
                else _pass_connection(directory, data, connection)
            ):
                return rc_response(0)
            is_starting |= key.is_batch
    return rc_response(tunnels.STARTING if is_starting else tunnels.NO_SERVER)


def _pass_through_relay(directory: Path, data: bytes, connection: ServerConnection, system: NodeSystem) -> bool:
    """Start the process that decrypts a TLS connection for the tunnel server, and return whether that succeeded."""
    connection.is_reusable, identity = False, system.env.listener.identity
    assert identity is not None
    request = json.dumps({"do": RELAY_OP, "identity": list(map(str, identity.paths)), "token": connection.pin})
    # The tunnel server relies on TCP, by whose reset it learns that the client is gone.
    with (
        contextlib.suppress(OSError),
        socket.create_server((LOCALHOST, 0)) as listener,
        socket.create_connection(listener.getsockname(), CALL_TIMEOUT_S) as relay_end,
        listener.accept()[0] as server_end,
    ):
        relay_end.setblocking(True)
        relay_end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        is_own_pair = server_end.getpeername() == relay_end.getsockname()  # Any local user could connect first.
        if connection.pin and is_own_pair and _pass_connection(directory, data, server_end):
            fds = connection.fileno(), relay_end.fileno()
            return bool(system.call(m.STEPS, m.SendToZygote(request, fds), CALL_TIMEOUT_S))
    return False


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
