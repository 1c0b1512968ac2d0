"""The server of the warm process, which passes each connection to an idle worker and runs no command itself.

It forks a worker when all are busy, so a slow command delays no other. With `MAX_WORKERS` busy, it closes the
connection, and the launcher uses a fresh process. A worker is dismissed after the idle time, and the server ends with
the last one. Workers need no server to finish their commands.
"""

import contextlib
import gc
import os
import select
import signal
import socket
import time

from flurm.cli.warm import peer
from flurm.cli.warm.installation import Installation
from flurm.cli.warm.worker import IDLE, MAX_CPU_S, OUTDATED, Worker

DEFAULT_IDLE_S, MAX_IDLE_S = 300, 86_400
MAX_WORKERS = 16
LISTENER_FD, SLOT_FD = 3, 4
"""The launcher's sockets. The second only occupies one of the few addresses that limit a user's warm processes."""


class Server:
    """The loop of the server process."""

    def __init__(self, installation: Installation) -> None:
        self._installation = installation
        self._listener = socket.socket(fileno=LISTENER_FD)
        self._listener.setblocking(False)
        self._poll = select.poll()
        self._poll.register(LISTENER_FD, select.POLLIN)
        self._workers: dict[int, socket.socket] = {}
        self._idle_since_s: dict[int, float] = {}
        """The idle workers by descriptor, the one that finished last at the end."""
        self._last_use_s = time.monotonic()
        text = os.environ.get("FLURM_WARM", "")
        self._idle_s = min(int(text), MAX_IDLE_S) if text.isdecimal() else DEFAULT_IDLE_S

    def run(self) -> None:
        """Serve until there is nothing to do for the idle time, or a worker finds the code outdated."""
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # A worker's socket reports its end.
        gc.freeze()
        while time.process_time() < MAX_CPU_S:
            oldest_s = next(iter(self._idle_since_s.values()), self._last_use_s)
            if (remaining_s := oldest_s + self._idle_s - time.monotonic()) <= 0:
                if not self._idle_since_s:
                    return
                self._dismiss(next(iter(self._idle_since_s)))
                continue
            ready = [fd for fd, _ in self._poll.poll(remaining_s * 1000)]
            if OUTDATED in [self._read_report(fd) for fd in ready if fd != LISTENER_FD]:
                return
            if LISTENER_FD in ready:
                self._accept()

    def _read_report(self, fd: int) -> bytes:
        report = b""
        with contextlib.suppress(OSError):
            report = self._workers[fd].recv(1)
        if report == IDLE:
            self._idle_since_s[fd] = self._last_use_s = time.monotonic()
        else:
            self._dismiss(fd)
        return report

    def _dismiss(self, fd: int) -> None:
        self._poll.unregister(fd)
        self._idle_since_s.pop(fd, None)
        self._workers.pop(fd).close()

    def _accept(self) -> None:
        # After any failure the connection is closed, and the launcher falls back.
        with contextlib.suppress(OSError), self._listener.accept()[0] as connection:
            if not peer.own_user_pid(connection) or (not self._idle_since_s and len(self._workers) >= MAX_WORKERS):
                return
            self._last_use_s = time.monotonic()
            fd = self._idle_since_s.popitem()[0] if self._idle_since_s else self._fork_worker(connection)
            socket.send_fds(self._workers[fd], [b"c"], [connection.fileno()])

    def _fork_worker(self, connection: socket.socket) -> int:
        ours, theirs = socket.socketpair()
        with theirs:
            if not os.fork():
                try:
                    for inherited in (self._listener, connection, ours, *self._workers.values()):
                        inherited.close()
                    os.close(SLOT_FD)
                    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                    Worker(theirs, self._installation).run()
                finally:
                    os._exit(0)
        self._workers[ours.fileno()] = ours
        self._poll.register(ours, select.POLLIN)
        return ours.fileno()
