"""Where Slurm's programs on the node ask a step's manager: a socket in the spool (`protocol.step_socket`).

Anybody may connect, and the kernel says who it is. `served` has a row for each question, with who may ask it; to any
other the manager hangs up. It never waits for a caller: each has one question answered at a turn, and the next when he
has taken that answer. Standard library only.
"""

from __future__ import annotations

import contextlib
import enum
import os
import select
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from flurm.node.child import Child
from flurm.node.loop import Loop
from flurm.portable.sockets import NO_SIGNAL, connect_in, peer_of
from protocol import step_socket as wire
from protocol.step_socket import NUMBER, Ask

__all__ = ["Served", "StepSocket", "Who", "remove_if_dead"]

MOST_CALLERS = 128
"""For one more, the user who has most of them loses the one that has been silent for longest."""


class Who(enum.Enum):
    """Who may ask something."""

    ANYBODY = "what the table of processes shows him too"
    OWNER = "the job's user, and those below"
    ROOT = "root, and the user that the daemon runs as"


class Served(NamedTuple):
    """A question: who may ask it, and the answer to him and to others (none: they are hung up on). One that
    `takes_number` is given that. An open file follows the answer where there is a `handle`. Whatever is said after
    one that `is_last` is passed over."""

    who: Who
    answer: Callable[..., bytes]
    refusal: bytes = b""
    takes_number: bool = False
    handle: int | None = None
    is_last: bool = False


class _Caller:
    def __init__(self, connection: socket.socket) -> None:
        self.connection, self.uid = connection, peer_of(connection)[1]
        self.is_greeted = self.is_done = False
        self.received = b""
        self.unsent = bytearray()


class StepSocket:
    """That of one step, whose directory is the current one; `pids` finds its processes."""

    def __init__(self, loop: Loop, plan: dict[str, Any], tasks: Sequence[Child], pids: Callable[[], list[int]]) -> None:
        self.served: dict[int, Served] = {
            Ask.UID: Served(Who.ANYBODY, lambda: wire.numbers(plan["uid"])),
            Ask.TASKS: Served(Who.ANYBODY, partial(_tasks, tasks)),
            Ask.PIDS: Served(Who.ANYBODY, lambda: wire.numbers(len(found := pids()), *found)),
            Ask.ADOPT: Served(Who.ANYBODY, lambda pid: wire.numbers(wire.FAILED), takes_number=True),
        }
        self._loop, self._plan = loop, plan
        self._listener: socket.socket | None = None
        self._callers: list[_Caller] = []
        """Who has been silent for longest is first."""

    def open(self) -> None:
        """Lets callers in. Raises OSError. A plan of the first release names no socket."""
        if "socket" not in self._plan:
            return
        path, listener = f"../{self._plan['socket']}", socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        mask = os.umask(0)
        try:
            try:
                listener.bind(path)
            except OSError:
                os.unlink(path)  # noqa: PTH108 an earlier run of the job has left it
                listener.bind(path)
        except OSError:
            listener.close()
            raise
        finally:
            os.umask(mask)
        listener.listen(MOST_CALLERS)
        listener.setblocking(False)
        self._listener = listener
        self._loop.watch(listener.fileno(), select.POLLIN, partial(self._accept, listener))

    def close(self) -> None:
        """The step is gone for all who look."""
        if self._listener is None:
            return
        with contextlib.suppress(OSError):
            os.unlink(f"../{self._plan['socket']}")  # noqa: PTH108
        self._loop.leave(self._listener.fileno())
        self._listener.close()
        self._listener = None
        while self._callers:
            self._drop(self._callers[0])

    def _accept(self, listener: socket.socket, events: int) -> None:
        with contextlib.suppress(OSError):
            caller = _Caller(listener.accept()[0])
            caller.connection.setblocking(False)
            self._callers.append(caller)
            self._loop.watch(caller.connection.fileno(), select.POLLIN, partial(self._serve, caller))
        if len(self._callers) > MOST_CALLERS:
            ((greediest, _),) = Counter(each.uid for each in self._callers).most_common(1)
            self._drop(next(each for each in self._callers if each.uid == greediest))

    def _drop(self, caller: _Caller) -> None:
        self._callers.remove(caller)
        self._loop.leave(caller.connection.fileno())
        caller.connection.close()

    def _serve(self, caller: _Caller, events: int) -> None:
        self._callers.remove(caller)
        self._callers.append(caller)
        try:
            if caller.unsent:
                del caller.unsent[: caller.connection.send(caller.unsent, NO_SIGNAL)]
            else:
                self._hear(caller)
        except BlockingIOError:
            return
        except OSError:
            self._drop(caller)
            return
        wanted = select.POLLOUT if caller.unsent else select.POLLIN
        self._loop.watch(caller.connection.fileno(), wanted, partial(self._serve, caller))

    def _hear(self, caller: _Caller) -> None:
        """Takes in one number at most. Raises OSError where the caller is to be hung up on."""
        if not (more := caller.connection.recv(NUMBER.size - len(caller.received) % NUMBER.size)):
            raise ConnectionResetError
        if caller.is_done:
            return
        caller.received += more
        if len(caller.received) % NUMBER.size:
            return
        ask, *given = (number for (number,) in NUMBER.iter_unpack(caller.received))
        if not caller.is_greeted:
            caller.unsent += caller.received  # all releases ask alike: he hears his own
            caller.is_greeted = True
        elif (row := self.served.get(ask)) is None:
            raise ConnectionRefusedError
        elif row.takes_number and not given:
            return
        else:
            self._answer(caller, row, given)
            caller.is_done = row.is_last
        caller.received = b""

    def _answer(self, caller: _Caller, row: Served, given: list[int]) -> None:
        is_owner = row.who is Who.OWNER and caller.uid == self._plan["uid"]
        if not (row.who is Who.ANYBODY or is_owner or caller.uid in (0, os.geteuid())):
            if not row.refusal:
                raise PermissionError
            caller.unsent += row.refusal
        elif row.handle is None:
            caller.unsent += row.answer(*given)
        else:
            caller.connection.sendall(row.answer(*given), NO_SIGNAL)
            socket.send_fds(caller.connection, [b"\0"], [row.handle], NO_SIGNAL)


def remove_if_dead(path: Path) -> None:
    """Removes a step's socket that its manager has left behind; a later run of the job may have it by now."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as trial, contextlib.suppress(OSError):
        trial.setblocking(False)
        try:
            connect_in(trial, path.parent, path.name)
        except ConnectionRefusedError:
            path.unlink()


def _tasks(tasks: Sequence[Child]) -> bytes:
    begun = ((local, child) for local, child in enumerate(tasks) if child.pid)
    return wire.tasks([wire.Task(local, each.plan.get("id", 0), each.pid, not each.lives) for local, each in begun])
