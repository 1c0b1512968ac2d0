"""Asking a step's manager on this machine, FLURM's or Slurm's, at its socket (`protocol.step_socket`)."""

from __future__ import annotations

import socket
import struct
from pathlib import Path
from typing import Any

from flurm.portable.sockets import NO_SIGNAL, connect_in
from protocol.step_socket import NUMBER, READING, TASK, Ask, Task, numbers
from protocol.versions import Version

__all__ = ["pids_of", "reading_of", "tasks_of"]

PATIENCE_S = 5.0


def tasks_of(path: Path) -> list[Task]:
    """The step's tasks here. Raises OSError, as all of these."""
    return [Task(*each) for each in _ask(path, Ask.TASKS, TASK)]


def pids_of(path: Path) -> list[int]:
    """All its processes."""
    return [pid for (pid,) in _ask(path, Ask.PIDS, NUMBER)]


def reading_of(path: Path) -> tuple[int, ...]:
    """What the logins in an extern step of FLURM's have used, as `flurm.node.meter.Reading`."""
    return _ask(path, Ask.READING, READING)[0]


def _ask(path: Path, ask: Ask, item: struct.Struct) -> list[tuple[Any, ...]]:
    """An answer that is a count, and so many items."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(PATIENCE_S)
        connect_in(connection, path.parent, path.name)
        connection.sendall(numbers(Version.V24_11, ask), NO_SIGNAL)
        _, (count,) = NUMBER.iter_unpack(_exactly(connection, 2 * NUMBER.size))
        return list(item.iter_unpack(_exactly(connection, count * item.size)))


def _exactly(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (more := connection.recv(min(size - len(data), 1 << 16))):
            raise ConnectionResetError(0, "the step daemon closed the connection")
        data += more
    return bytes(data)
