"""flurmd's side of the zygote (see `zygote`): starting it, sending requests and restarting it."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import structlog

from flurm.node import file_limit, systemd_scope
from flurm.portable.sockets import message_pair, send_message
from flurm.util.interpreter import package_environment

_STOP_TIMEOUT_S = 5.0

log = structlog.get_logger(__name__)


class ZygoteProcess:
    """flurmd's handle on the zygote, the process that forks on its behalf. Not thread-safe."""

    def __init__(self, spool_dir: Path, *, use_cgroups: bool = False) -> None:
        """Configure the process that forks stepds for flurmd, without starting it.

        With `use_cgroups`, it will run in the systemd scope for jobs, if there is one.
        """
        self.module = "flurm.node.zygote"
        self._spool_dir = spool_dir
        self._use_cgroups = use_cgroups
        self._process: subprocess.Popen[bytes] | None = None
        self._requests: socket.socket | None = None

    @property
    def pid(self) -> int:
        """The PID of the stepd fork server (zygote), or 0 if it is not started."""
        return self._process.pid if self._process else 0

    def start(self) -> None:
        """Start the stepd fork server and, if cgroups are in use, move it into the systemd scope for jobs."""
        channel, zygote_end = message_pair()
        native = {"FLURM_NATIVE": os.environ.get("FLURM_NATIVE", "")}
        arguments = (self._spool_dir.resolve(), zygote_end.fileno(), file_limit.original_soft_limit())
        with zygote_end:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", self.module, *map(str, arguments)],
                pass_fds=(zygote_end.fileno(),),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=package_environment() | native,
            )
        if self._use_cgroups:
            systemd_scope.attach(self._process.pid)
        self._requests = channel
        log.debug("step daemon launcher (zygote) started", pid=self._process.pid)

    def stop(self) -> None:
        """Close the socket to the stepd fork server and wait for it to exit. Its children keep running."""
        if self._requests is not None:
            self._requests.close()
        if self._process is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_STOP_TIMEOUT_S)
        self._requests = self._process = None

    def send_request(self, request: str, fds: Sequence[int]) -> None:
        """Ask the stepd fork server to fork a child with `fds`, restarting the server if it is gone.

        `request` is a spooled step's name or a JSON operation. Raises OSError.
        """
        try:
            self._send(request, fds)
        except OSError as error:
            log.warning("step daemon launcher (zygote) is unreachable; restarting it", error=str(error))
            self.stop()
            self.start()
            self._send(request, fds)

    def _send(self, request: str, fds: Sequence[int]) -> None:
        """Send SIGCONT and then one request with `fds` to the stepd fork server. Raises OSError."""
        if self._requests is None or self._process is None:
            raise OSError("the step daemon launcher (zygote) is not running")
        self._process.send_signal(signal.SIGCONT)  # A stopped zygote would silently stall every job.
        send_message(self._requests, request.encode(), fds, will_close_fds=True)
