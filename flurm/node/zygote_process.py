"""The daemon's side of the zygote (see `zygote`): starts it, and another where it was killed."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import structlog

from flurm.interpreter import package_environment
from flurm.node import file_limit, systemd_scope
from flurm.portable.sockets import message_pair, send_message

__all__ = ["ZygoteProcess"]

_STOP_S = 5.0

log = structlog.get_logger(__name__)


class ZygoteProcess:
    """The process that forks for a daemon with threads; for one thread at a time."""

    def __init__(self, spool_dir: Path, *, use_cgroups: bool = False) -> None:
        self.module = "flurm.node.zygote"
        self._spool_dir = spool_dir
        self._use_cgroups = use_cgroups
        self._process: subprocess.Popen[bytes] | None = None
        self._requests: socket.socket | None = None

    @property
    def pid(self) -> int:
        """Its number; 0 while there is none."""
        return self._process.pid if self._process else 0

    def start(self) -> None:
        """Starts it."""
        ours, theirs = message_pair()
        native = {"FLURM_NATIVE": os.environ.get("FLURM_NATIVE", "")}
        arguments = (self._spool_dir.resolve(), theirs.fileno(), file_limit.as_given())
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", self.module, *map(str, arguments)],
                pass_fds=(theirs.fileno(),),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=package_environment() | native,
            )
        if self._use_cgroups:
            systemd_scope.attach(self._process.pid)
        self._requests = ours
        log.debug("step daemon launcher (zygote) started", pid=self._process.pid)

    def stop(self) -> None:
        """Lets it end; what it has forked lives on."""
        if self._requests is not None:
            self._requests.close()
        if self._process is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_STOP_S)
        self._requests = self._process = None

    def ask(self, request: str, handles: Sequence[int]) -> None:
        """Sends a request with open files, to another zygote where there is none any more. Raises OSError."""
        try:
            self._send(request, handles)
        except OSError as error:
            log.warning("step daemon launcher (zygote) is unreachable; restarting it", error=str(error))
            self.stop()
            self.start()
            self._send(request, handles)

    def _send(self, request: str, handles: Sequence[int]) -> None:
        if self._requests is None or self._process is None:
            raise OSError("the step daemon launcher (zygote) is not running")
        self._process.send_signal(signal.SIGCONT)  # one that somebody has stopped would swallow every job
        send_message(self._requests, request.encode(), handles, closes_them=True)
