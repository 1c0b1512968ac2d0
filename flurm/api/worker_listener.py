"""The TCP listener to which an executor's workers connect, with one thread per worker."""

import contextlib
import os
import secrets
import socket
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from functools import partial

from flurm.calls.channel import WorkerChannel
from flurm.client.connection import ControllerClient
from flurm.client.steps.ports import bind_srun_port
from flurm.config.addresses import is_loopback
from flurm.net.hosts import local_address_for
from flurm.net.memory_identity import server_context_from_pem
from flurm.net.transport import switched_cluster
from flurm.util.threads import background_thread
from flurm.util.tls_socket import Session, TlsSocket, pin_of

__all__ = ["WorkerListener"]

MAX_PENDING_HANDSHAKES = 64
"""The maximum number of connections that have not authenticated yet."""
_LOOPBACK = "127.0.0.1"
_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
"""The sockets of all listeners. A forked child closes them, or workers would not notice that its parent has exited."""


class WorkerListener:
    """A listener that authenticates workers and passes their channels to `serve`.

    It listens from construction, and only on loopback if the whole cluster is local. `hosts` lists the addresses at
    which nodes may reach it. Raises `NotConfiguredError`.
    """

    def __init__(
        self,
        controller: ControllerClient,
        nodes: Sequence[str],
        address: str | None,
        serve: Callable[[WorkerChannel], None],
    ) -> None:
        """Bind a port and start a thread that accepts an executor's workers, with a new shared secret.

        `nodes` has the compute nodes' addresses, from which this host's reachable ones are derived unless `address` is
        given. `serve` is called on a separate thread for each authenticated worker.
        """
        is_local = address is None and bool(nodes) and all(peer == "localhost" or is_loopback(peer) for peer in nodes)
        is_local = is_local and all(_is_this_host(host) for host, _ in controller.addresses)
        self._listener = bind_srun_port(controller.config, _LOOPBACK if is_local else "")
        _sockets.add(self._listener)
        self._serve, self._timeout_s = serve, controller.timeout_s
        self._handshake_slots, self._is_open = threading.Semaphore(MAX_PENDING_HANDSHAKES), True
        self.secret = secrets.token_bytes(32)
        self.pin, self._context = "", None
        if not is_local and switched_cluster(controller.config):
            from flurm.tls.pinned import derive_identity

            identity = derive_identity(self.secret)
            self.pin, self._context = pin_of(identity), server_context_from_pem(identity)
        self.port: int = self._listener.getsockname()[1]
        if is_local or address:
            self.hosts = [address or _LOOPBACK]
        else:
            local_addresses = [
                local_address_for(peer) for peer in (*nodes[:1], *nodes[-1:], controller.addresses[0][0])
            ]
            self.hosts = sorted(dict.fromkeys([*filter(None, local_addresses), socket.gethostname()]), key=is_loopback)
        background_thread("accepts worker connections", self._accept_loop).start()

    def close(self) -> None:
        """Stop accepting connections."""
        self._is_open = False
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # Wakes the accept thread. On some systems, only closing does.
        self._listener.close()

    def _accept_loop(self) -> None:
        """Accept worker connections until closed, each on a new thread, limiting the unauthenticated ones."""
        while self._handshake_slots.acquire() and self._is_open:
            try:
                background_thread(
                    "sends calls to a worker", partial(self._handle_connection, self._listener.accept()[0])
                ).start()
            except OSError, RuntimeError:  # Out of descriptors or threads until a connection ends.
                self._handshake_slots.release()
                time.sleep(0.1 * self._is_open)

    def _handle_connection(self, connection: socket.socket) -> None:
        """Authenticate one connection and serve its worker."""
        if self._context is not None:
            connection = TlsSocket(connection, Session(self._context))
        _sockets.add(connection)
        with connection, contextlib.suppress(OSError):  # An unauthenticated peer, or a worker that disconnected.
            try:
                if isinstance(connection, TlsSocket):
                    connection.settimeout(self._timeout_s)
                    connection.handshake()
                channel = WorkerChannel(connection, self.secret, is_worker=False, timeout_s=self._timeout_s)
            finally:
                self._handshake_slots.release()
            self._serve(channel)


def _close_sockets_after_fork() -> None:
    """Close a forked child's copies of all executor sockets, so workers notice when its parent exits."""
    for sock in list(_sockets):
        sock.close()


os.register_at_fork(after_in_child=_close_sockets_after_fork)


def _is_this_host(name: str) -> bool:
    """Return whether a host name resolves to this host."""
    with contextlib.suppress(OSError):
        local_address = local_address_for(name) or ""
        return is_loopback(local_address) or local_address in (info[4][0] for info in socket.getaddrinfo(name, None))
    return False
