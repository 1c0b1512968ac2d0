"""One connection for the input and output of a step: to its srun, or to an sattach (see `protocol.stdio`).

Standard library only.
"""

from __future__ import annotations

import errno
import select
import socket
from collections.abc import Callable

from flurm.node.loop import Loop
from flurm.portable.sockets import HANGS_UP, has_unsent
from protocol.io_packets import ALL_TASKS, HEADER, MAX_PAYLOAD, PacketType

__all__ = ["INPUT_HELD", "Link"]

INPUT_HELD = 1 << 14
"""Bytes of input that are read at once, and held for each task that reads."""
_STILL_HERE = HEADER.pack(PacketType.CONNECTION_TEST, 0, 0, 0)


class Link:
    """`take` is given the input for a task or ALL_TASKS, `changed` is called whenever something has happened here."""

    def __init__(self, loop: Loop, take: Callable[[int, bytes], None], changed: Callable[[], None]) -> None:
        self.is_connected = self.is_lost = False
        self.was_reset = False
        """Whether it was lost in a way that a firewall can bring about as well."""
        self.unsent = bytearray()
        self._loop, self._take, self._changed = loop, take, changed
        self._connection = socket.socket()
        self._received = bytearray()
        self._events = 0

    @property
    def has_more(self) -> bool:
        """Whether anything is still here. The kernel drops what it holds when input comes after the close."""
        if self.is_lost or self.unsent or not self.is_connected:
            return bool(self.unsent)
        return has_unsent(self._connection)

    def connect(self, address: tuple[str, int], opening: bytes) -> None:
        """Begins to open it: `is_connected` or `is_lost` tells what came of that."""
        self._connection = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
        self._connection.setblocking(False)
        self.unsent += opening
        if self._connection.connect_ex(address) in (0, errno.EINPROGRESS):
            self._loop.watch(self._connection.fileno(), select.POLLOUT, self._connected)
        else:
            self.lose()

    def send(self, packets: bytes) -> None:
        """Sends what is taken now, and holds the rest."""
        if self.is_lost:
            return
        was_idle = self.is_connected and not self.unsent
        self.unsent += packets
        if was_idle:
            self._exchange(select.POLLOUT)

    def watch(self, *, reads: bool) -> None:
        """Has it watched for what may go on now."""
        events = (select.POLLIN if reads else 0) | (select.POLLOUT if self.unsent else 0) | HANGS_UP
        if self.is_connected and not self.is_lost and events != self._events:
            self._events = events
            self._loop.watch(self._connection.fileno(), events, self._serve)

    def lose(self) -> None:
        """Closes it; what was not sent never is."""
        self.is_lost = True
        self._loop.leave(self._connection.fileno())
        self._connection.close()
        self.unsent.clear()

    def _connected(self, events: int) -> None:
        self.is_connected = not self._connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._serve(select.POLLOUT if self.is_connected else select.POLLERR)

    def _serve(self, events: int) -> None:
        self._exchange(events)
        self._changed()

    def _exchange(self, events: int) -> None:
        try:
            if events & select.POLLOUT:
                del self.unsent[: self._connection.send(self.unsent)]
            if events & select.POLLIN:
                self._receive()
            elif events & (HANGS_UP | select.POLLHUP | select.POLLERR):
                self.was_reset = self._connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNRESET
                self.lose()
        except BlockingIOError:
            pass
        except (OSError, ValueError) as error:
            self.was_reset = isinstance(error, ConnectionResetError)
            self.lose()

    def _receive(self) -> None:
        data = self._connection.recv(INPUT_HELD)
        if not data:
            self.lose()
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
                self._take(ALL_TASKS if kind == PacketType.ALL_STDIN else gtaskid, payload)
            elif kind == PacketType.CONNECTION_TEST and not self.unsent.endswith(_STILL_HERE):  # none pile up
                self.unsent += _STILL_HERE
