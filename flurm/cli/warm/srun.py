"""srun in a copy of a worker. `flurm.client.srun_proxy` describes the other end and the messages.

srun handles signals, leaves threads behind and may run for days, so the worker forks and is free again at once. The
copy has the caller's descriptors, directory, umask and environment, and ends with the command.
"""

import contextlib
import fcntl
import io
import os
import select
import signal
import socket
import sys
from functools import cache
from importlib import import_module
from typing import NoReturn

from flurm.cli.main import dispatch
from flurm.cli.warm import peer
from flurm.cli.warm.channel import Declined, wrap_streams
from flurm.client import caller
from flurm.client.errors import CommandError
from flurm.client.options import UsageError
from flurm.client.srun_proxy import DECLINED, EXIT, READ_INPUT, STARTED
from flurm.config.discovery import discover_config
from flurm.config.errors import ConfigError
from flurm.nesting import runtime_module_name
from flurm.net import gateway_connections
from flurm.net.transport import switched_cluster
from flurm.util.deferred_imports import load_deferred_modules
from flurm.util.output_errors import INTERRUPTED, run_and_flush
from protocol import codec
from protocol.constants import MessageType
from protocol.versions import Version

_MODULES = (
    "flurm.client.munge_socket", "flurm.client.sack_socket", "flurm.client.srun.command", "flurm.config.plugstack",
    runtime_module_name("protocol.container_images"),
)  # fmt: skip
_TLS_MODULES = (
    "cryptography.hazmat.backends.openssl", "flurm.net.memory_identity", "flurm.net.tls_client", "flurm.tls.pinned",
)  # fmt: skip
_MESSAGES = (
    "REQUEST_RESOURCE_ALLOCATION", "RESPONSE_RESOURCE_ALLOCATION", "REQUEST_JOB_READY", "RESPONSE_JOB_READY",
    "REQUEST_NODE_INFO_SINGLE", "RESPONSE_NODE_INFO", "REQUEST_JOB_STEP_CREATE", "RESPONSE_JOB_STEP_CREATE",
    "REQUEST_LAUNCH_TASKS", "RESPONSE_LAUNCH_TASKS", "MESSAGE_TASK_EXIT", "REQUEST_COMPLETE_JOB_ALLOCATION",
    "RESPONSE_SLURM_RC",
)  # fmt: skip
_copies: set[int] = set()


class _Proxy(caller.Caller):
    """The process that the user started, seen from the copy."""

    def __init__(self, connection: socket.socket, pid: int) -> None:
        self._connection, self._pid = connection, pid

    def process_id(self) -> int:
        return self._pid

    def session_id(self) -> int:
        return os.getsid(self._pid)

    def begin_input(self) -> None:
        self._connection.send(READ_INPUT)

    def require_own_process(self) -> None:
        self.end(DECLINED)

    def end(self, message: bytes) -> NoReturn:
        """Send the proxy its last message, and exit."""
        self._connection.send(message)
        os._exit(0)


def start(address: str, ignored_signals: str, *arguments: str) -> int:
    """Fork a copy that serves the proxy at `address`, and return the launcher's status. Raises Declined or OSError."""
    _preload()
    caller.commit()  # From here on, it is the proxy that falls back.
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as connection:
        connection.connect(bytes.fromhex(address))
        connection.setblocking(True)
        pid = peer.own_user_pid(connection)
        if peer.describe_process(pid) != peer.describe_process(os.getpid()):
            raise Declined
        if not (copy := os.fork()):
            try:
                _run_copy(connection, pid, [int(text) for text in ignored_signals.split(",") if text], arguments)
            finally:
                os._exit(1)
    _copies.add(copy)
    signal.signal(signal.SIGCHLD, _reap_copies)
    _reap_copies()
    print(os.getpid())
    return 0


@cache
def _preload() -> None:
    """Do once what each copy would otherwise do at its first use."""
    for name in _MODULES:
        import_module(name)
    with contextlib.suppress(ConfigError, CommandError, OSError, UsageError):  # The copy reports them.
        if switched_cluster(discover_config()):
            for name in _TLS_MODULES:
                import_module(name)
        import_module("flurm.client.srun.options").effective_options([])
    load_deferred_modules()
    for name in _MESSAGES:
        if (record := codec.body_class(MessageType[name])) is not None:
            for version in (Version.V22_05, Version.V24_11):
                codec.prepare(record, version)


def _reap_copies(*_: object) -> None:
    for pid in list(_copies):
        with contextlib.suppress(ChildProcessError):  # The signal may interrupt this function.
            if os.waitpid(pid, os.WNOHANG)[0]:
                _copies.discard(pid)


def _run_copy(connection: socket.socket, pid: int, ignored_signals: list[int], arguments: tuple[str, ...]) -> None:
    os.setsid()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number in ignored_signals:
        signal.signal(number, signal.SIG_IGN)
    gateway_connections.shared_pool = None  # Its descriptors are about to be closed.
    os.closerange(3, connection.fileno())
    os.closerange(connection.fileno() + 1, max(map(int, os.listdir("/proc/self/fd"))) + 1)  # noqa: PTH208
    caller.current = proxy = _Proxy(connection, pid)
    connection.send(b"%b%d" % (STARTED, os.getpid()))
    *streams, lifeline = socket.recv_fds(connection, 1, 4)[1]
    _die_with(lifeline)
    for target, fd in zip(range(3), streams, strict=True):
        os.dup2(fd, target)
        os.close(fd)
    files = [io.FileIO(fd, "w" if fd else "r", closefd=False) for fd in range(3)]
    for name, stream in zip(("stdin", "stdout", "stderr"), wrap_streams(files), strict=True):
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    sys.argv[2:] = arguments
    try:
        status = run_and_flush(lambda: dispatch(sys.argv[1:]))
    except KeyboardInterrupt:
        status = INTERRUPTED
    proxy.end(b"%b%d" % (EXIT, status & 0xFF))


def _die_with(lifeline: int) -> None:
    """Have the kernel kill this process when the proxy ends, even while it is stopped."""
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    if select.select([lifeline], [], [], 0)[0]:
        os._exit(1)
