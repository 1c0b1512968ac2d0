"""A step's I/O connection to its srun or to an sattach (see `protocol.stdio`)."""

import errno
import select
import socket
from collections.abc import Callable

from flurm.node.event_loop import EventLoop
from flurm.node.srun_connections import ConnectionAttempt
from flurm.portable.sockets import POLL_HANGUP, has_unsent
from flurm.util.tls_socket import POLLED_READ_BYTES, TlsSocket
from protocol.io_packets import ALL_TASKS, HEADER, MAX_PAYLOAD, PacketType

INPUT_BUFFER_BYTES = 1 << 14
"""The amount of input that is read at once, and buffered for each task that reads it."""
_CONNECTION_TEST_PACKET = HEADER.pack(PacketType.CONNECTION_TEST, 0, 0, 0)


class IoConnection:
    """A non-blocking connection that carries a step's output to srun or sattach and receives its input.

    `on_input` is called with a task ID (or ALL_TASKS) and the data. `on_change` is called after every socket event.
    """

    def __init__(self, loop: EventLoop, on_input: Callable[[int, bytes], None], on_change: Callable[[], None]) -> None:
        """Create a step's I/O connection to srun or sattach, not yet connected.

        `on_input` receives a task ID (or ALL_TASKS) and data for its stdin. `on_change` is called after every socket
        event.
        """
        self.is_connected = self.is_closed = False
        self.was_reset = False
        """Whether the connection was reset, which a firewall can also cause."""
        self.unsent = bytearray()
        self._loop, self._on_input, self._on_change = loop, on_input, on_change
        self._connection = socket.socket()
        self._attempt: ConnectionAttempt | None = None
        self._received = bytearray()
        self._events = 0

    @property
    def has_pending_output(self) -> bool:
        """Whether output is still buffered here or in the kernel.

        The kernel discards its buffer if input arrives after the socket is closed.
        """
        if self.is_closed or self.unsent or not self.is_connected:
            return bool(self.unsent)
        return has_unsent(self._connection)

    def connect(self, address: tuple[str, int], init_message: bytes, pin: str = "") -> None:
        """Start connecting to srun or sattach, with TLS if it has a `pin`, and queue the I/O init message.

        `is_connected` or `is_closed` later shows the outcome.
        """
        self.unsent += init_message
        self._attempt = ConnectionAttempt(self._loop, address, pin, self._on_connect)

    def send(self, packets: bytes) -> None:
        """Send output packets to srun or sattach as far as the socket accepts, and buffer the rest."""
        if self.is_closed:
            return
        was_idle = self.is_connected and not self.unsent
        self.unsent += packets
        if was_idle:
            self._transfer(select.POLLOUT)

    def update_poll_events(self, *, reads: bool) -> None:
        """Poll for hangups, for input if `reads` is set, and for writability if output is buffered."""
        events = (select.POLLIN if reads else 0) | (select.POLLOUT if self.unsent else 0) | POLL_HANGUP
        if self.is_connected and not self.is_closed and events != self._events:
            self._events = events
            self._loop.watch(self._connection.fileno(), events, self._on_ready)

    def close(self) -> None:
        """Close the connection and discard unsent output."""
        self.is_closed = True
        if self._attempt is not None and not self.is_connected:
            self._attempt.cancel()
        self._loop.unwatch(self._connection.fileno())
        self._connection.close()
        self.unsent.clear()

    def _on_connect(self, connection: socket.socket | None) -> None:
        """Finish connecting to srun or sattach: send the queued data, or close the socket on failure."""
        if connection is not None:
            self._connection.close()
            self._connection, self.is_connected = connection, True
        self._on_ready(select.POLLOUT if self.is_connected else select.POLLERR)

    def _on_ready(self, events: int) -> None:
        """Exchange data with srun or sattach as the poll mask allows, then call the `on_change` callback."""
        self._transfer(events)
        self._on_change()

    def _transfer(self, events: int) -> None:
        """Send and receive as the poll events allow, closing the connection on an error or hangup."""
        try:
            if events & select.POLLOUT:
                del self.unsent[: self._connection.send(self.unsent)]
            if events & select.POLLIN:
                self._receive()
            elif events & (POLL_HANGUP | select.POLLHUP | select.POLLERR):
                self.was_reset = self._connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNRESET
                self.close()
        except BlockingIOError:
            pass
        except (OSError, ValueError) as error:
            self.was_reset = isinstance(error, ConnectionResetError)
            self.close()

    def _receive(self) -> None:
        """Read from the socket, pass on complete input packets and answer connection tests."""
        data = self._connection.recv(
            POLLED_READ_BYTES if isinstance(self._connection, TlsSocket) else INPUT_BUFFER_BYTES
        )
        if not data:
            self.close()
            return
        self._received += data
        while len(self._received) >= HEADER.size:
            kind, gtaskid, _, length = HEADER.unpack_from(self._received)
            if length > MAX_PAYLOAD:
                raise ValueError(f"step I/O packet of {length} bytes is too large")
            if len(self._received) < HEADER.size + length:
                return
            payload = bytes(self._received[HEADER.size : HEADER.size + length])
            del self._received[: HEADER.size + length]
            if kind in (PacketType.STDIN, PacketType.ALL_STDIN):
                self._on_input(ALL_TASKS if kind == PacketType.ALL_STDIN else gtaskid, payload)
            elif kind == PacketType.CONNECTION_TEST and not self.unsent.endswith(_CONNECTION_TEST_PACKET):
                # Do not let replies pile up.
                self.unsent += _CONNECTION_TEST_PACKET
