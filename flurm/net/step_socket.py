"""A client for the Unix socket of a local FLURM or Slurm step daemon (`protocol.step_socket`)."""

import socket
import struct
from pathlib import Path
from typing import Any

from flurm.portable.sockets import NO_SIGNAL, connect_unix, receive_exactly
from protocol.step_socket import TASK_STRUCT, UINT32, USAGE_STRUCT, StepSocketRequest, TaskInfo, pack_uint32s
from protocol.versions import Version

TIMEOUT_S = 5.0
_CLOSED = "the step daemon closed the connection"


def list_step_tasks(path: Path) -> list[TaskInfo]:
    """Ask the step daemon at the socket `path` for its step's tasks on this node. Raises OSError."""
    return [TaskInfo(*fields) for fields in _query(path, StepSocketRequest.TASKS, TASK_STRUCT)]


def list_step_pids(path: Path) -> list[int]:
    """Ask the step daemon at the socket `path` for the PIDs of all its processes. Raises OSError."""
    return [pid for (pid,) in _query(path, StepSocketRequest.PIDS, UINT32)]


def read_step_usage(path: Path) -> tuple[int, ...]:
    """Return the resource usage of the login sessions in a FLURM extern step.

    The tuple has the fields of `flurm.node.stepd.jobacct_gather.UsageSample`. Raises OSError.
    """
    return _query(path, StepSocketRequest.USAGE, USAGE_STRUCT)[0]


def _query(path: Path, request: StepSocketRequest, item: struct.Struct) -> list[tuple[Any, ...]]:
    """Send a request to the step daemon, and unpack its response: a count followed by that many items."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connect_unix(connection, path.parent, path.name)
        connection.sendall(pack_uint32s(Version.V24_11, request), NO_SIGNAL)
        _, (count,) = UINT32.iter_unpack(receive_exactly(connection, 2 * UINT32.size, _CLOSED))
        return list(item.iter_unpack(receive_exactly(connection, count * item.size, _CLOSED)))
