"""Who follows a step: the daemon that has asked for it, and those that come back later to `control` in its directory.

Everybody hears all that has happened, also what was before his time, and may give orders: one JSON object a line in
both directions. Standard library only.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import socket
from collections.abc import Callable
from typing import Any

from flurm.node import spool
from flurm.node.loop import Loop
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["Control"]

Obey = Callable[[dict[str, Any]], None]


class Control:
    """The connections of one step manager; `obey` is given each order, `told` is all that has happened."""

    def __init__(self, loop: Loop, obey: Obey) -> None:
        self.told: list[dict[str, Any]] = []
        self._loop = loop
        self._obey = obey
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._followers: set[_Follower] = set()

    @property
    def is_connected(self) -> bool:
        """Whether a daemon is connected."""
        return bool(self._followers)

    def listen(self) -> None:
        """Lets daemons join that come to the step's directory, which is the current one."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(spool.CONTROL)  # noqa: PTH108
        self._listener.bind(spool.CONTROL)
        self._listener.listen(8)
        self._listener.setblocking(False)
        self._loop.watch(self._listener.fileno(), select.POLLIN, self._accept)

    def join(self, connection: socket.socket) -> None:
        """Adds somebody who follows."""
        follower = _Follower(connection, self._loop, self._obey, self._followers.discard)
        self._followers.add(follower)
        for event in self.told:
            follower.tell(event)

    def tell(self, event: dict[str, Any]) -> None:
        """Tells everybody what has happened, once."""
        if event in self.told:
            return
        self.told.append(event)
        for follower in list(self._followers):
            follower.tell(event)

    def tell_started(self, pid: int) -> None:
        """Tells that the step runs, as which process, and under which."""
        self.tell({"event": "started", "pid": pid, "manager": os.getpid()})

    def close(self, kept: socket.socket | None) -> bool:
        """Closes all connections but one; whether that is open, with no half of a line on it in either direction."""
        self._listener.close()
        is_kept = False
        for follower in self._followers:
            if follower.connection is kept:
                is_kept = follower.is_between_lines
            else:
                follower.connection.close()
        return is_kept

    def _accept(self, events: int) -> None:
        with contextlib.suppress(OSError):
            self.join(self._listener.accept()[0])


class _Follower:
    """One connection; what a busy daemon does not take now is sent when it does."""

    def __init__(self, connection: socket.socket, loop: Loop, obey: Obey, leave: Callable[[_Follower], None]) -> None:
        connection.setblocking(False)
        self.connection, self._loop, self._obey, self._leave = connection, loop, obey, leave
        self._received = b""
        self._unsent = bytearray()
        self._watch()

    @property
    def is_between_lines(self) -> bool:
        """Whether all is sent, and no order has come in part."""
        return not (self._received or self._unsent)

    def tell(self, event: dict[str, Any]) -> None:
        """Sends an event."""
        self._unsent += json.dumps(event).encode() + b"\n"
        self._send()

    def _watch(self) -> None:
        events = select.POLLIN | (select.POLLOUT if self._unsent else 0)
        self._loop.watch(self.connection.fileno(), events, self._serve)

    def _serve(self, events: int) -> None:
        if events & select.POLLOUT:
            self._send()
        if events & ~select.POLLOUT:
            self._receive()

    def _send(self) -> None:
        with contextlib.suppress(OSError):  # who is gone is noticed by reading
            while self._unsent:
                del self._unsent[: self.connection.send(self._unsent, NO_SIGNAL)]
        self._watch()

    def _receive(self) -> None:
        try:
            data = self.connection.recv(65536)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._loop.leave(self.connection.fileno())
            self.connection.close()
            self._leave(self)
            return
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            self._obey(json.loads(line))
