"""A process that prepares the directories and Python environments of one user's array tasks.

Forking the stepd to write a few files costs several times as much as the files. flurmd therefore has the zygote fork
one *preparer* for a user whose array tasks it launches, which ends when it has been idle for `IDLE_S`. Before a stepd
starts such a task, it sends its plan to a socket in the spool that only stepds can use. The reply is the task's
environment, with which the `starter` can run it.

A preparer runs as the user but outside the job's limits, so it takes only small snapshots from the array's cache, and
starts no program. Otherwise, and after any error, it replies with nothing and the task prepares itself.
"""

import contextlib
import json
import os
import signal
import socket
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from flurm.node import job_directory, snapshot_paths
from flurm.node.event_loop import wait_readable
from flurm.node.process_setup import become_user, close_fds_except, reset_signals
from flurm.node.venvs.activation import activated_variables
from flurm.portable.sockets import NO_SIGNAL, get_peer_ids, has_hung_up

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan, UserIdentity

PREPARE_OP = "prepare"
IDLE_S, REPLY_TIMEOUT_S, HUNG_S = 10.0, 1.0, 60
MAX_FILES, MAX_BYTES = 500, 8 << 20
"""The limits on a snapshot. A user's tasks wait for each other here, whereas they fill larger ones in parallel."""
_MAX_MESSAGE_BYTES = 16 << 20


def _is_suitable(plan: StepPlan) -> bool:
    if not job_directory.may_use_cache(plan) or any(map(plan.get, ("private", "image", "container"))):
        return False
    return "lease" not in plan["run"]  # Nothing may come between the check of a lease and the start.


def _identity(plan: StepPlan) -> dict[str, Any]:
    return {"uid": plan["uid"], "gid": plan["gid"], "gids": plan["gids"]}


def _socket_name(identity: dict[str, Any]) -> str:
    return f"preparer-{identity['uid']}-{zlib.crc32(json.dumps(identity).encode()):08x}"


class Preparers:
    """flurmd's connections to the preparers, which end with them. Not thread-safe."""

    def __init__(self, spool_dir: Path, send_to_zygote: Callable[[str, Sequence[int]], bool]) -> None:
        """Start none yet."""
        self._spool_dir, self._send_to_zygote = spool_dir, send_to_zygote
        self._channels: dict[str, socket.socket] = {}

    def provide(self, plan: StepPlan) -> None:
        """Start a preparer if a step can use one and its user has none. Raises OSError."""
        if not _is_suitable(plan):
            return
        for name in [name for name, channel in self._channels.items() if has_hung_up(channel)]:
            self._channels.pop(name).close()
        if (name := _socket_name(identity := _identity(plan))) not in self._channels:
            self._channels[name], child_end = socket.socketpair()
            with child_end:
                request = {"do": PREPARE_OP, "identity": identity, "spool": str(self._spool_dir.resolve())}
                self._send_to_zygote(json.dumps(request), (child_end.fileno(), child_end.fileno()))

    def close(self) -> None:
        """End all preparers."""
        while self._channels:
            self._channels.popitem()[1].close()


def ask(plan: StepPlan) -> dict[str, str] | None:
    """Have a task prepared and return its environment, or None. The current directory is that of its step."""
    if not _is_suitable(plan):
        return None
    with contextlib.suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(REPLY_TIMEOUT_S)
        connection.connect(f"../{_socket_name(_identity(plan))}")
        if get_peer_ids(connection)[1] == os.geteuid():  # An earlier owner of the spool may have left the socket.
            _send(connection, plan)
            return cast("dict[str, str] | None", _receive(connection))
    return None


def run_preparer(request: dict[str, Any], unused_fd: int, daemon: socket.socket) -> None:
    """Listen, become the user, and serve stepds. Call this in a dedicated process."""
    close_fds_except(daemon.fileno())
    reset_signals()
    identity, listener = request["identity"], socket.socket(socket.AF_UNIX)
    os.umask(0o177)
    os.chdir(request["spool"])
    (path := Path(_socket_name(identity))).unlink(missing_ok=True)
    listener.bind(str(path))
    listener.listen()
    os.chdir("/")
    become_user(cast("UserIdentity", identity | {"umask": 0o077}))
    while wait_readable([listener.fileno(), daemon.fileno()], IDLE_S) == [listener.fileno()]:
        signal.alarm(HUNG_S)
        with contextlib.suppress(OSError, ValueError), listener.accept()[0] as connection:
            plan = _receive(connection)
            if _identity(plan) == identity and not has_hung_up(connection):
                _send(connection, _prepare(plan))
        signal.alarm(0)


def _prepare(plan: StepPlan) -> dict[str, str] | None:
    from flurm.unpacking.array_cache import fill_from_cache

    code = plan["run"]["code"]
    os.umask(plan["umask"])
    if not fill_from_cache(
        Path(code["directory"]), code["digest"], has_copy="nodes" in code, limits=(MAX_FILES, MAX_BYTES)
    ):
        return None
    environment = snapshot_paths.redirect(plan, plan["environment"])
    if "venv" not in code:
        return environment
    from flurm.node.venvs.build import build_without_uv

    is_built = build_without_uv(code, plan["node"], environment)
    return activated_variables(plan, environment) if is_built else None


def _send(connection: socket.socket, message: object) -> None:
    connection.sendall(json.dumps(message).encode() + b"\n", NO_SIGNAL)


def _receive(connection: socket.socket) -> Any:
    with connection.makefile("rb") as stream:
        return json.loads(stream.readline(_MAX_MESSAGE_BYTES))
