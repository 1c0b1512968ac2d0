"""A step daemon's non-blocking connections to the ports of an srun or sattach."""

import errno
import select
import socket
from collections.abc import Callable

from flurm.node.event_loop import EventLoop
from flurm.portable.sockets import NO_SIGNAL
from flurm.util.tls_socket import TlsSocket, pinned_session


class ConnectionAttempt:
    """The opening of a connection, with TLS if the command has a `pin`, driven by the event loop."""

    def __init__(
        self, loop: EventLoop, address: tuple[str, int], pin: str, on_done: Callable[[socket.socket | None], None]
    ) -> None:
        """Start connecting. `on_done` receives the socket, or None after a failure, possibly before this returns."""
        self._loop, self._pin, self._on_done = loop, pin, on_done
        self._connection = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
        self._connection.setblocking(False)
        if self._connection.connect_ex(address) in (0, errno.EINPROGRESS):
            loop.watch(self._connection.fileno(), select.POLLOUT, self._on_ready)
        else:
            self.cancel()
            on_done(None)

    def cancel(self) -> None:
        """Close the socket without calling `on_done`."""
        self._loop.unwatch(self._connection.fileno())
        self._connection.close()

    def _on_ready(self, events: int) -> None:
        try:
            self._advance()
        except BlockingIOError:
            self._loop.watch(self._connection.fileno(), select.POLLIN, self._on_ready)
        except OSError:
            self.cancel()
            self._on_done(None)
        else:
            self._loop.unwatch(self._connection.fileno())
            self._on_done(self._connection)

    def _advance(self) -> None:
        if not isinstance(self._connection, TlsSocket):
            if self._connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise ConnectionError
            self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if not self._pin:
                return
            self._connection = TlsSocket(self._connection, pinned_session(self._pin))
        self._connection.handshake()


def send_async(
    loop: EventLoop, address: tuple[str, int], message: bytes, on_failure: Callable[[], None], pin: str = ""
) -> None:
    """Connect, send a message and close, driven by the event loop. Call `on_failure` if that fails."""
    unsent = bytearray(message)

    def on_connect(connection: socket.socket | None) -> None:
        """Start sending."""
        if connection is None:
            on_failure()
        else:
            loop.watch(connection.fileno(), select.POLLOUT, lambda _: send_more(connection))

    def send_more(connection: socket.socket) -> None:
        """Send more of the message, and close the connection when it is done or has failed."""
        try:
            del unsent[: connection.send(unsent, NO_SIGNAL)]
        except BlockingIOError:
            return
        except OSError:
            unsent.clear()
            on_failure()
        if not unsent:
            loop.unwatch(connection.fileno())
            connection.close()

    ConnectionAttempt(loop, address, pin, on_connect)
