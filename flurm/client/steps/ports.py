"""The ports on which a command receives callbacks.

They listen on all addresses, because the address by which a node reaches this host is unknown. Once the
cluster uses TLS, they also accept that, with a certificate that the command makes for itself.
"""

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING

from flurm.client.errors import NotConfiguredError
from flurm.config.records import Config
from flurm.config.srun_ports import parse_srun_ports
from flurm.net.ports import listen_on_first_free
from flurm.net.transport import switched_cluster
from flurm.util.threads import background_thread
from protocol.errors import ProtocolError

if TYPE_CHECKING:
    import ssl


MAX_CONNECTIONS = 64


def listen(
    config: Config, serve: Callable[[socket.socket], None], long_lived: int = 0, *, detects_tls: bool = True
) -> int:
    """Start a listener that runs `serve` in a thread per connection, and return its port.

    `long_lived` adds slots for connections that stay open. Socket operations time out after MessageTimeout unless
    `serve` changes that. If a peer may send nothing, turn `detects_tls` off and call `accept_tls`.
    Raises NotConfiguredError.
    """
    listener, slots = bind_srun_port(config), threading.Semaphore(MAX_CONNECTIONS + long_lived)
    callback_pin(config)

    def handle_connection(connection: socket.socket) -> None:
        """Serve one accepted connection, ignoring peer errors, then close it and free its slot."""
        with connection, contextlib.suppress(OSError, ProtocolError):  # An unknown or disconnected peer.
            connection.settimeout(config.message_timeout)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with accept_tls(connection) if detects_tls else connection as accepted:
                serve(accepted)
        slots.release()

    def accept_loop() -> None:
        """Accept connections forever, each in its own thread, pausing at the connection limit."""
        while slots.acquire():
            try:
                background_thread("serves a connection", partial(handle_connection, listener.accept()[0])).start()
            except OSError:  # Out of file descriptors until a connection closes.
                slots.release()
                time.sleep(0.1)

    background_thread("accepts connections", accept_loop).start()
    return int(listener.getsockname()[1])


def callback_pin(config: Config) -> str:
    """Return the pin of this command's ports, or "" if the cluster does not use TLS. Raises NotConfiguredError."""
    try:
        if (cluster := switched_cluster(config)) is None:
            return ""
        cluster.pin = _own_identity()[0]
    except OSError as error:
        raise NotConfiguredError(f"cannot set up TLS for connections from the nodes: {error}") from error
    return cluster.pin


def accept_tls(connection: socket.socket) -> socket.socket:
    """Return a TLS socket if the peer starts a handshake, or else `connection`. Raises OSError."""
    if not _own_identity.cache_info().currsize:
        return connection
    from flurm.util import tls_socket

    return tls_socket.accept_tls(connection, _own_identity()[1])


@cache
def _own_identity() -> tuple[str, ssl.SSLContext]:
    from flurm.net.memory_identity import server_context_from_pem
    from flurm.tls.pinned import derive_identity
    from flurm.util import tls_socket

    identity = derive_identity(os.urandom(32))
    return tls_socket.pin_of(identity), server_context_from_pem(identity)


def bind_srun_port(config: Config, host: str = "") -> socket.socket:
    """Return a socket that listens on a port in SrunPortRange. Raises NotConfiguredError."""
    try:
        return listen_on_first_free(parse_srun_ports(config.srun_port_range or "0"), host)
    except OSError as error:
        raise NotConfiguredError(f"no port is free in SrunPortRange={config.srun_port_range or 0}") from error
