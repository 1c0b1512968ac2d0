"""The control connections between a stepd and flurmd.

The flurmd that launched the step is connected from the start. A restarted flurmd connects to the `control` socket in
the step's directory. Every client receives all events, including earlier ones, and may send commands. Both directions
use one JSON object per line.
"""

import contextlib
import json
import os
import select
import socket
from collections.abc import Callable
from typing import Any

from flurm.node import spool
from flurm.node.event_loop import EventLoop
from flurm.portable.sockets import NO_SIGNAL

CommandHandler = Callable[[dict[str, Any]], None]
FREEZE = "freeze"
"""The command whose handler gets the connection that it has come from, as the field "connection"."""


class ControlServer:
    """The stepd's end of its connections to flurmd, which publishes events and receives commands.

    `events` holds every event published so far.
    """

    def __init__(self, loop: EventLoop, on_command: CommandHandler) -> None:
        """Create the stepd's socket for flurmd, not yet listening. `on_command` receives each command."""
        self.events: list[dict[str, Any]] = []
        self.is_deaf = False
        """Whether commands are dropped, because the step has no process left that they could be meant for."""
        self._loop = loop
        self._on_command = on_command
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._clients: set[_ControlClient] = set()

    @property
    def is_connected(self) -> bool:
        """Whether a flurmd is connected to this stepd."""
        return bool(self._clients)

    def listen(self) -> None:
        """Listen for a restarted flurmd on a Unix socket in the current directory, the step's spool."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(spool.CONTROL)  # noqa: PTH108
        self._listener.bind(spool.CONTROL)
        self._listener.listen(8)
        self._listener.setblocking(False)
        self._loop.watch(self._listener.fileno(), select.POLLIN, self._accept)

    def add_client(self, connection: socket.socket) -> None:
        """Add a connection from flurmd and replay all of the step's earlier events to it."""
        client = _ControlClient(connection, self._loop, self._dispatch, self._clients.discard)
        self._clients.add(client)
        for event in self.events:
            client.send_event(event)

    def publish(self, event: dict[str, Any]) -> None:
        """Send a step event to every connected flurmd, and keep it for later ones. Repeats are ignored."""
        if event in self.events:
            return
        self.events.append(event)
        for client in list(self._clients):
            client.send_event(event)

    def publish_started(self, pid: int) -> None:
        """Publish the "started" event with the PIDs of the task and of this stepd."""
        self.publish({"event": "started", "pid": pid, "manager": os.getpid()})

    def close(self, keep: socket.socket | None) -> bool:
        """Close the stepd's listener and all its connections to flurmd except `keep`.

        Return whether `keep` is reusable: still open, with no partial line in either direction.
        """
        self._listener.close()
        is_reusable = False
        for client in self._clients:
            if client.connection is keep:
                is_reusable = client.is_drained
            else:
                client.connection.close()
        return is_reusable

    def _dispatch(self, command: dict[str, Any]) -> None:
        if not self.is_deaf:
            self._on_command(command)

    def _accept(self, events: int) -> None:
        """Accept a connection from a restarted flurmd and replay the step's events to it."""
        with contextlib.suppress(OSError):
            self.add_client(self._listener.accept()[0])


class _ControlClient:
    """One non-blocking control connection, which buffers events until flurmd reads them."""

    def __init__(
        self,
        connection: socket.socket,
        loop: EventLoop,
        on_command: CommandHandler,
        on_close: Callable[[_ControlClient], None],
    ) -> None:
        """Make a stepd's connection to flurmd non-blocking and start polling it on `loop`.

        `on_command` receives each JSON command, and `on_close` is called when flurmd disconnects.
        """
        connection.setblocking(False)
        self.connection, self._loop, self._on_command, self._on_close = connection, loop, on_command, on_close
        self._received = b""
        self._unsent = bytearray()
        self._update_poll_events()

    @property
    def is_drained(self) -> bool:
        """Whether all step events were sent to flurmd and no command from it is partly received."""
        return not (self._received or self._unsent)

    def send_event(self, event: dict[str, Any]) -> None:
        """Queue a step event for flurmd as a JSON line, and send as much as the socket accepts."""
        self._unsent += json.dumps(event).encode() + b"\n"
        self._flush()

    def _update_poll_events(self) -> None:
        """Poll the connection to flurmd for commands, and for writability while events are unsent."""
        events = select.POLLIN | (select.POLLOUT if self._unsent else 0)
        self._loop.watch(self.connection.fileno(), events, self._on_ready)

    def _on_ready(self, events: int) -> None:
        """Send buffered step events to flurmd and read its commands, as the poll mask `events` allows."""
        if events & select.POLLOUT:
            self._flush()
        if events & ~select.POLLOUT:
            self._receive()

    def _flush(self) -> None:
        """Send buffered step events to flurmd without blocking, and poll for writability if some remain."""
        with contextlib.suppress(OSError):  # A disconnect is detected by the next read.
            while self._unsent:
                del self._unsent[: self.connection.send(self._unsent, NO_SIGNAL)]
        self._update_poll_events()

    def _receive(self) -> None:
        """Read from flurmd and dispatch each complete JSON command. Close the connection at end of file."""
        try:
            data = self.connection.recv(65536)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._loop.unwatch(self.connection.fileno())
            self.connection.close()
            self._on_close(self)
            return
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            command = json.loads(line)
            self._on_command(command | {"connection": self.connection} if command == {"do": FREEZE} else command)
