"""The Unix socket in the spool on which Slurm's programs query a stepd (`protocol.step_socket`).

Any user may connect and is identified by the socket's peer credentials. `handlers` lists the supported requests and
their access levels; any other request closes the connection. The stepd never blocks on a client. It handles one request
per iteration, and the next only after sending the reply.
"""

import contextlib
import enum
import os
import select
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from flurm.node.event_loop import EventLoop
from flurm.node.stepd.task_process import TaskProcess
from flurm.portable.sockets import NO_SIGNAL, connect_unix, get_peer_ids
from protocol import step_socket as wire
from protocol.step_socket import UINT32, StepSocketRequest

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


MAX_CLIENTS = 128
"""Above this limit, the user with the most connections loses the one that has been idle longest."""


class AccessLevel(enum.Enum):
    """The users who may make a request on a stepd's slurmstepd-compatible Unix socket."""

    ANYBODY = "any user, since the process table shows the same"
    OWNER = "the job's owner, root or flurmd's own user"
    ROOT = "root or flurmd's own user"


class SocketHandler(NamedTuple):
    """The access level and reply function for one type of step socket request.

    Unauthorized clients get `denied_reply`, or are disconnected if it is empty. With `takes_number`, `reply` receives
    the request's integer argument. `fd`, if set, is passed after the reply. With `is_last`, all further input from the
    client is ignored.
    """

    access: AccessLevel
    reply: Callable[..., bytes]
    denied_reply: bytes = b""
    takes_number: bool = False
    fd: int | None = None
    is_last: bool = False


class _Client:
    """One connection to a stepd's slurmstepd-compatible socket, with the peer's UID and its buffers."""

    def __init__(self, connection: socket.socket) -> None:
        """Wrap an accepted connection to a stepd's Unix socket and read the peer's UID from it."""
        self.connection, self.uid = connection, get_peer_ids(connection)[1]
        self.handshake_done = self.is_done = False
        self.received = b""
        self.unsent = bytearray()


class StepSocket:
    """The server for one step's slurmstepd-compatible socket.

    The step's spool directory must be the current directory. `pids` returns the step's processes.
    """

    def __init__(
        self, loop: EventLoop, plan: StepPlan, tasks: Sequence[TaskProcess], pids: Callable[[], list[int]]
    ) -> None:
        """Register the default handlers of a step's slurmstepd-compatible socket, without listening yet.

        They report the owner, the `tasks` and the processes that `pids` returns, and refuse to adopt processes.
        """
        self.handlers: dict[int, SocketHandler] = {
            StepSocketRequest.UID: SocketHandler(AccessLevel.ANYBODY, lambda: wire.pack_uint32s(plan["uid"])),
            StepSocketRequest.TASKS: SocketHandler(AccessLevel.ANYBODY, partial(_encode_tasks, tasks)),
            StepSocketRequest.PIDS: SocketHandler(
                AccessLevel.ANYBODY, lambda: wire.pack_uint32s(len(step_pids := pids()), *step_pids)
            ),
            StepSocketRequest.ADOPT: SocketHandler(
                AccessLevel.ANYBODY, lambda pid: wire.pack_uint32s(wire.FAILED), takes_number=True
            ),
        }
        self._loop, self._plan = loop, plan
        self._listener: socket.socket | None = None
        self._clients: list[_Client] = []
        """Ordered by last activity, oldest first."""

    def open(self) -> None:
        """Listen on the step's slurmstepd-compatible socket in the spool, open to all. Raises OSError."""
        # Plans written by the first release have no socket.
        if "socket" not in self._plan:
            return
        path, listener = f"../{self._plan['socket']}", socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        mask = os.umask(0)
        try:
            try:
                listener.bind(path)
            except OSError:
                os.unlink(path)  # noqa: PTH108  # Left over from an earlier run of the job.
                listener.bind(path)
        except OSError:
            listener.close()
            raise
        finally:
            os.umask(mask)
        listener.listen(MAX_CLIENTS)
        listener.setblocking(False)
        self._listener = listener
        self._loop.watch(listener.fileno(), select.POLLIN, partial(self._accept, listener))

    def close(self) -> None:
        """Remove the socket and disconnect all clients, so that the step is no longer listed."""
        if self._listener is None:
            return
        with contextlib.suppress(OSError):
            os.unlink(f"../{self._plan['socket']}")  # noqa: PTH108
        self._loop.unwatch(self._listener.fileno())
        self._listener.close()
        self._listener = None
        while self._clients:
            self._drop(self._clients[0])

    def _accept(self, listener: socket.socket, events: int) -> None:
        """Accept a client on the step's socket.

        If there are too many, the user with the most connections loses the one that has been idle longest.
        """
        with contextlib.suppress(OSError):
            client = _Client(listener.accept()[0])
            client.connection.setblocking(False)
            self._clients.append(client)
            self._loop.watch(client.connection.fileno(), select.POLLIN, partial(self._on_ready, client))
        if len(self._clients) > MAX_CLIENTS:
            ((busiest_uid, _),) = Counter(other.uid for other in self._clients).most_common(1)
            self._drop(next(other for other in self._clients if other.uid == busiest_uid))

    def _drop(self, client: _Client) -> None:
        """Disconnect a client of the step's socket and stop polling it."""
        self._clients.remove(client)
        self._loop.unwatch(client.connection.fileno())
        client.connection.close()

    def _on_ready(self, client: _Client, events: int) -> None:
        """Send a client its pending reply, or else read its next request. Disconnect it on an error."""
        self._clients.remove(client)
        self._clients.append(client)
        try:
            if client.unsent:
                del client.unsent[: client.connection.send(client.unsent, NO_SIGNAL)]
            else:
                self._read_request(client)
        except BlockingIOError:
            return
        except OSError:
            self._drop(client)
            return
        poll_events = select.POLLOUT if client.unsent else select.POLLIN
        self._loop.watch(client.connection.fileno(), poll_events, partial(self._on_ready, client))

    def _read_request(self, client: _Client) -> None:
        """Read at most one integer and handle the request once it is complete. Raises OSError to disconnect."""
        if not (data := client.connection.recv(UINT32.size - len(client.received) % UINT32.size)):
            raise ConnectionResetError
        if client.is_done:
            return
        client.received += data
        if len(client.received) % UINT32.size:
            return
        request, *args = (number for (number,) in UINT32.iter_unpack(client.received))
        if not client.handshake_done:
            client.unsent += client.received  # All releases use the same requests, so echo the client's version.
            client.handshake_done = True
        elif (handler := self.handlers.get(request)) is None:
            raise ConnectionRefusedError
        elif handler.takes_number and not args:
            return
        else:
            self._reply(client, handler, args)
            client.is_done = handler.is_last
        client.received = b""

    def _reply(self, client: _Client, handler: SocketHandler, args: list[int]) -> None:
        """Check the client's access and send the handler's reply or its denial."""
        is_owner = handler.access is AccessLevel.OWNER and client.uid == self._plan["uid"]
        if not (handler.access is AccessLevel.ANYBODY or is_owner or client.uid in (0, os.geteuid())):
            if not handler.denied_reply:
                raise PermissionError
            client.unsent += handler.denied_reply
        elif handler.fd is None:
            client.unsent += handler.reply(*args)
        else:
            client.connection.sendall(handler.reply(*args), NO_SIGNAL)
            socket.send_fds(client.connection, [b"\0"], [handler.fd], NO_SIGNAL)


def remove_stale_socket(path: Path) -> None:
    """Remove a step's socket if nothing listens on it. A later run of the job may be using the path."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, contextlib.suppress(OSError):
        probe.setblocking(False)
        try:
            connect_unix(probe, path.parent, path.name)
        except ConnectionRefusedError:
            path.unlink()


def _encode_tasks(tasks: Sequence[TaskProcess]) -> bytes:
    """Encode slurmstepd's task info reply: each started task's IDs, PID and whether it has exited."""
    started = ((local_id, child) for local_id, child in enumerate(tasks) if child.pid)
    return wire.pack_tasks(
        [wire.TaskInfo(local_id, task.plan.get("id", 0), task.pid, not task.is_alive) for local_id, task in started]
    )
