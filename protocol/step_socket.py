"""The protocol of a step daemon's Unix socket in the node's spool directory.

Its clients are scontrol, pam_slurm_adopt and slurmd. There are no frames or credentials, only 4-byte integers in native
byte order. The client and the daemon exchange protocol versions, and then each request starts with its code. The daemon
disconnects on an unknown code.

| Code | Request | Reply | Allowed callers |
|---|---|---|---|
| 4, 12 | Signal or kill the step | 0, 0 | root |
| 5 | Step state | 2 while terminating, otherwise 0 | root |
| 14 | List tasks | Count; per task: local ID, global ID, PID, exited flag (1 byte), status | anyone |
| 15 | List processes | Count, PIDs | anyone |
| 20 | Job owner | UID | anyone |
| 22 | Adopt a PID | 0 or -1 | root |
| 23 | X11 display | Number, `XAUTHORITY` string | root, job owner |
| 26 | Mount namespace | 0, or a positive number and a file descriptor | root |
| 28 | Namespaces (26.05) | Count; per namespace: `CLONE_` flag, file descriptor | root |
| 0x464c | Usage of adopted logins (FLURM only) | 1, seven 8-byte counters | root, job owner |

In a socket's name, the batch step has the number 4294967291, and the extern step, which holds adopted SSH logins, has
4294967292.
"""

import enum
import re
import struct
from collections.abc import Sequence
from typing import NamedTuple

UINT32, TASK_STRUCT, USAGE_STRUCT = struct.Struct("=I"), struct.Struct("=IIi?i"), struct.Struct("=7Q")
FAILED = 0xFFFFFFFF
"""The error reply: -1 as an unsigned integer."""


class StepSocketRequest(enum.IntEnum):
    """Request codes on a step daemon's socket."""

    SIGNAL = 4
    """Followed by the signal number and release-specific data."""
    STATE = 5
    TERMINATE = 12
    TASKS = 14
    PIDS = 15
    UID = 20
    ADOPT = 22
    """Followed by the PID of the process to adopt."""
    DISPLAY = 23
    NAMESPACE = 26
    NAMESPACES = 28
    USAGE = 0x464C
    """FLURM extension: get the resource usage of adopted login sessions."""


class TaskInfo(NamedTuple):
    """One task in a step daemon's reply to a task list request on its Unix socket."""

    local_id: int
    global_id: int
    pid: int
    has_ended: bool = False
    status: int = -1


def format_socket_name(node: str, job_id: int, step_id: int) -> str:
    """Return the file name of a step's socket in the spool directory."""
    return f"{node}_{job_id}.{step_id}"


def parse_socket_name(name: str, node: str) -> tuple[int, int] | None:
    """Return (job id, step id) from a step socket's file name, or None for any other file."""
    match = re.fullmatch(rf"{re.escape(node)}_([0-9]+)\.([0-9]+)(\.[0-9]+)?", name)
    return (int(match[1]), int(match[2])) if match else None


def pack_uint32s(*values: int) -> bytes:
    """Encode values as consecutive 32-bit unsigned integers in native byte order."""
    return struct.pack(f"={len(values)}I", *values)


def pack_tasks(tasks: Sequence[TaskInfo]) -> bytes:
    """Encode a step daemon's reply to a task list request on its Unix socket: a count, then the tasks."""
    return pack_uint32s(len(tasks)) + b"".join(TASK_STRUCT.pack(*task) for task in tasks)


def pack_string(value: str) -> bytes:
    """Encode a NUL-terminated string with a length prefix. An empty string is just length 0."""
    data = value.encode() + b"\0" if value else b""
    return pack_uint32s(len(data)) + data
