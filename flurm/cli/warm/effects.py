"""The rule that keeps a command from taking effect twice, whatever its code does.

The launcher runs a command again if the worker dies before the command has committed. The worker therefore watches
the audit events (`sys.audit`) that come before each effect, and assumes the worst of those that it does not know:

    A request that `queries` does not list                  The command commits.
    A connection, a program or a change to a file that      The command moves to a fresh process, unless it has
    does not come from a module listed here                 committed.
    A prompt, or a file that only the caller can open       The same.

The clients of FLURM's protocols announce each request with an event of their own, because they reuse connections.
"""

import contextlib
import inspect
import os
import socket
import stat
from collections.abc import Callable
from typing import Any

from flurm.cli.warm import queries
from flurm.client import caller

CONNECTING_MODULES = frozenset((
    "flurm.cli.common", "flurm.net.gateway_client", "flurm.net.persistent", "flurm.net.rpc",
    "flurm.cli.cluster.doctor.role", "flurm.client.configless", "flurm.net.munge_client",
))  # fmt: skip
"""The modules that announce their requests, and those that only probe, or fetch a configuration or a credential."""
WRITING_MODULES = frozenset(("flurm.client.configless", "flurm.client.remote.session", "importlib._bootstrap_external"))
"""The modules that write only caches."""
SPAWNING_MODULES = frozenset(("flurm.client.output.client_sources", "flurm.client.sync.git", "flurm.client.sync.uv"))
"""The modules whose programs write at most a cache, and use none of the caller's streams."""
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_FILE_CHANGES = ("chmod", "chown", "link", "mkdir", "remove", "rename", "rmdir", "symlink", "truncate", "utime")
_PROCESS_EVENTS = (
    "builtins.input", "os.exec", "os.fork", "os.forkpty", "os.kill", "os.killpg", "os.posix_spawn", "os.system",
    "resource.setrlimit", "sqlite3.connect",
)  # fmt: skip


def watch(event: str, arguments: tuple[Any, ...]) -> None:
    """Apply the rule to an audit event. Raises Declined."""
    if (handler := _HANDLERS.get(event)) is not None and caller.current.may_run_again:
        handler(*arguments)


def _commit_unless(is_query: bool) -> None:
    if not is_query:
        caller.commit()


def _decline_unless_called_by(modules: frozenset[str]) -> None:
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") in modules:
            return
        frame = frame.f_back
    caller.require_own_process()


def _check_connection(connection: socket.socket, address: object) -> None:
    if connection.type != socket.SOCK_DGRAM:  # Connecting one of those only selects a route.
        _decline_unless_called_by(CONNECTING_MODULES)


def _check_open(path: Any, mode: object, flags: int) -> None:
    if isinstance(path, int) or path == os.devnull:
        return
    if _is_private_file(path):
        caller.require_own_process()
    elif flags & _WRITE_FLAGS:
        _decline_unless_called_by(WRITING_MODULES)


def _is_private_file(path: Any) -> bool:
    """Return whether a path differs between processes, like /dev/stdin, or can be read only once, like a FIFO."""
    with contextlib.suppress(OSError):
        status = os.stat(path)  # noqa: PTH116
        if not (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)):
            return True
        if status.st_dev != _PROC_DEVICE:
            return False
    own = f"/proc/{os.getpid()}/"
    resolved = os.fsdecode(os.path.realpath(path))
    # The worker is in its caller's namespaces.
    return resolved.startswith(own) and not resolved.startswith((f"{own}net/", f"{own}mountinfo"))


_PROC_DEVICE = os.stat("/proc/self").st_dev  # noqa: PTH116
_HANDLERS: dict[str, Callable[..., None]] = {
    "flurm.rpc": lambda request: _commit_unless(queries.is_query_frame(request[4:])),
    "flurm.persistent_rpc": lambda msg_type: _commit_unless(msg_type in queries.ACCOUNTING_RPCS),
    "flurm.http": lambda method, path, body: _commit_unless(queries.is_query_http(method, path, body)),
    "socket.connect": _check_connection,
    "open": _check_open,
    "subprocess.Popen": lambda *_: _decline_unless_called_by(SPAWNING_MODULES),
    **{f"os.{name}": lambda *_: _decline_unless_called_by(WRITING_MODULES) for name in _FILE_CHANGES},
    **dict.fromkeys(_PROCESS_EVENTS, lambda *_: caller.require_own_process()),
}
