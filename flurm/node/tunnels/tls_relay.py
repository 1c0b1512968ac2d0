"""The process that decrypts one tunnel between a gateway on another host and a job's tunnel server.

The tunnel server runs as the user and cannot have the host's key, and flurmd must be free to restart. A child of the
zygote therefore takes over the gateway's connection after flurmd's reply, with a TLS session of its own. The gateway
proves itself with the token that it sent to flurmd.
"""

import contextlib
import hmac
import os
import select
import signal
import socket
import struct
import threading
from collections.abc import Callable
from typing import Any

from flurm.node.event_loop import wait_readable
from flurm.node.process_setup import close_fds_except, reset_signals
from flurm.util.keepalive import enable_keepalive
from flurm.util.threads import background_thread
from flurm.util.tls_socket import Session, TlsSocket, server_context
from protocol.tunnels import CHUNK_BYTES

RELAY_OP = "relay a tunnel"
HANDSHAKE_TIMEOUT_S = 10
HALF_CLOSED_TIMEOUT_S = 10
"""How long a client may be silent after the job has ended its direction."""
POLL_S = 0.5


def run_relay(request: dict[str, Any], connection: int, server: socket.socket) -> None:
    """Copy data between the gateway's descriptor and the tunnel server. Call this in a dedicated process."""
    close_fds_except(connection, server.fileno())
    reset_signals()
    signal.alarm(HANDSHAKE_TIMEOUT_S)
    wait_readable([connection])  # flurmd has the connection until it has replied, so its mode must not change before.
    with contextlib.suppress(OSError):
        gateway = TlsSocket(socket.socket(fileno=connection), Session(server_context(*request["identity"])))
        gateway.setblocking(True)
        token = request["token"].encode()
        if hmac.compare_digest(gateway.recv(len(token)), token):
            signal.alarm(0)
            enable_keepalive(gateway)
            _relay(gateway, server)


def _relay(gateway: socket.socket, server: socket.socket) -> None:
    """Copy both directions until each has ended, or the gateway's connection breaks."""
    has_server_ended = threading.Event()

    def copy_replies() -> None:
        """Copy the job's direction. The job's limits must also bound the relays, so none outlasts it for long."""
        _copy(server, gateway, lambda: None)
        has_server_ended.set()
        signal.alarm(HALF_CLOSED_TIMEOUT_S)

    replies = background_thread("copies a job's replies", copy_replies)
    replies.start()
    _copy(gateway, server, lambda: has_server_ended.is_set() and signal.alarm(HALF_CLOSED_TIMEOUT_S))
    # A client that has finished sending may still go away, and a silent service would never notice.
    errors = select.poll()
    errors.register(gateway, 0)
    while replies.is_alive():
        replies.join(POLL_S)
        if replies.is_alive() and any(events & select.POLLERR for _, events in errors.poll(0)):
            _abort(server)


def _copy(source: socket.socket, target: socket.socket, on_data: Callable[[], object]) -> None:
    """Copy one direction, and pass on its end or its reset."""
    try:
        while data := source.recv(CHUNK_BYTES):
            on_data()
            try:
                target.sendall(data)
            except OSError:
                if isinstance(target, TlsSocket):
                    _abort(source)
                return  # What the tunnel server has sent before it closed must still reach the client.
    except OSError:
        _abort(target)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def _abort(connection: socket.socket) -> None:
    """Exit, and so reset a connection."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    os._exit(0)
