"""A worker of the warm process, which runs one command after another without forking.

A fork would cost more than the command. Each command therefore gets the launcher's environment, directory and streams
in this process, and reads the configuration again. Whatever it learned about the host is forgotten afterwards. A worker
exits if a command leaves a thread or a descriptor behind, or uses much memory. Only idle TLS connections stay open.
"""

import contextlib
import os
import resource
import socket
import sys
import threading
import time
from importlib import import_module

from flurm.cli.main import dispatch
from flurm.cli.slurm_programs import CLIENT_COMMANDS
from flurm.cli.warm import effects, peer, queries, srun
from flurm.cli.warm.channel import Channel, Declined
from flurm.cli.warm.installation import Installation
from flurm.client import caller, users
from flurm.client.native_launcher import is_short_command
from flurm.net import gateway_connections
from flurm.net.transport import count_idle_connections
from flurm.util.deferred_imports import is_deferred
from flurm.util.output_errors import run_and_flush

IDLE, OUTDATED = b"i", b"o"
"""A worker's messages to the server."""
MAX_CPU_S = 60.0
"""Far below the smallest RLIMIT_CPU that the launcher accepts."""
MAX_GROWTH_KIB = 64 << 10
HOST_CACHES = {
    "flurm.slurm.name_service": ("_cache", "_case_variants", "_in_flight"),
    "flurm.client.formatting": ("user_name", "group_name"),
    "flurm.config.munge_key": ("loaded_keys",),
    "flurm.net.hosts": ("_address_cache",),
}
"""The caches whose contents can become outdated, by module."""
_OWN_FILE_PATHS = (b"/dev/fd/", b"/dev/stdin", b"/dev/tty", b"/proc/self/")


def preload(first_command: str) -> None:
    """Import the code that all workers share."""
    import_module("flurm.client.main")
    import_module("flurm.client.version_negotiation")
    if first_command in CLIENT_COMMANDS:
        import_module(f"flurm.client.{first_command}.command")
    else:
        import_module("flurm.cli.group")
        import_module("flurm.cli.job_commands")


class Worker:
    """The loop of a worker process."""

    def __init__(self, server: socket.socket, installation: Installation) -> None:
        """Prepare to run the commands whose connections arrive from `server`."""
        self._server, self._installation = server, installation
        self._context = peer.describe_process(os.getpid())
        self._fd_count = _count_fds()
        self._max_rss_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss + MAX_GROWTH_KIB
        self._gateways = gateway_connections.shared_pool = gateway_connections.ConnectionPool(queries.is_query_http)
        self._environment: tuple[list[bytes], dict[bytes, bytes]] = ([], {})

    def run(self) -> None:
        """Run commands until the server closes its socket or this process should not be reused."""
        sys.addaudithook(effects.watch)
        threading.excepthook = exit_if_declined
        while fds := socket.recv_fds(self._server, 1, 1)[1]:
            if not self._serve(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, fds[0])):
                return
            _forget_host()
            self._gateways.require_confirmation()
            self._installation.add_loaded_modules()

    def _serve(self, connection: socket.socket) -> bool:
        """Serve one launcher, and return whether this worker can serve another."""
        pid = peer.own_user_pid(connection)
        channel, status = Channel(connection, pid), None
        if self._installation.has_changed():
            self._server.send(OUTDATED)
            return False
        with contextlib.suppress(Declined, OSError, ValueError):  # The launcher falls back or reports the failure.
            if peer.describe_process(pid) == self._context:
                status = self._run_command(channel, *channel.accept())
        channel.detach()
        is_reusable = self._is_clean()
        if is_reusable:  # Before the launcher exits, so that the caller's next command gets the same worker.
            with contextlib.suppress(OSError):
                self._server.send(IDLE)
        with contextlib.suppress(Declined):
            channel.close(status)
        return is_reusable

    def _run_command(self, channel: Channel, arguments: list[bytes], environment: list[bytes]) -> int:
        """Run a command for a launcher and return its exit status. Raises Declined."""
        argv = list(map(os.fsdecode, arguments))
        if not is_short_command(argv[1:]) and argv[1:2] != ["srun"]:
            raise Declined
        if argv[1] not in CLIENT_COMMANDS and {"-h", "--help"} & set(argv):  # click asks the terminal for its width.
            raise Declined
        settings = (entry for entry in environment if entry.startswith((b"FLURM_", b"SLURM_", b"SBATCH_", b"SRUN_")))
        if any(map(b"\0".join((*arguments, *settings)).__contains__, _OWN_FILE_PATHS)):
            raise Declined
        self._set_environment(environment)
        sys.argv = argv
        sys.stdin, sys.stdout, sys.stderr = streams = channel.open_streams()
        caller.current = channel
        try:
            status = run_and_flush(lambda: _dispatch(argv[1:]))
            with contextlib.suppress(OSError):  # There is nowhere left to report this.
                channel.release_errors()
            return status
        finally:
            caller.current = caller.Caller()
            for stream in streams:  # Closing the raw file discards what a declined command has buffered.
                getattr(stream.buffer, "raw", stream.buffer).close()
            sys.stdin, sys.stdout, sys.stderr = sys.__stdin__, sys.__stdout__, sys.__stderr__

    def _set_environment(self, entries: list[bytes]) -> None:
        """Replace the environment, keeping the order that a job will see."""
        current: dict[bytes, bytes] = vars(os.environb)["_data"]
        if self._environment != (entries, current):
            for name in list(current):
                del os.environb[name]
            for name, equals, value in (entry.partition(b"=") for entry in entries):
                if equals and name not in current:
                    os.environb[name] = value
            self._environment = entries, dict(current)
        time.tzset()

    def _is_clean(self) -> bool:
        """Return whether the process is as a command should find it. The launcher's connection is still open."""
        usage = resource.getrusage(resource.RUSAGE_SELF)
        return (
            threading.active_count() == 1
            and _count_fds() == self._fd_count + 1 + count_idle_connections() + self._gateways.idle_count
            and usage.ru_maxrss < self._max_rss_kib
            and usage.ru_utime + usage.ru_stime < MAX_CPU_S
        )


def exit_if_declined(failure: threading.ExceptHookArgs) -> None:
    """End the worker if one of a command's threads has declined it, because the others may wait for that one forever.

    The command has not committed, so the launcher runs it again in a fresh process.
    """
    if failure.exc_type is Declined:
        os._exit(0)
    threading.__excepthook__(failure)


def _dispatch(arguments: list[str]) -> int:
    try:
        return srun.start(*arguments[1:]) if arguments[0] == "srun" else dispatch(arguments)
    except SystemExit as request:  # click exits like this after a broken pipe.
        return request.code if isinstance(request.code, int) else int(request.code is not None)


def _count_fds() -> int:
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208


def _forget_host() -> None:
    users.remote = None
    for module_name, names in HOST_CACHES.items():
        if (module := sys.modules.get(module_name)) is not None and not is_deferred(module):
            for cache in (getattr(module, name) for name in names):
                cache.cache_clear() if callable(cache) else cache.clear()
