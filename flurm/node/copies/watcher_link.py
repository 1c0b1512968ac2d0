"""flurmd's connection to a `watcher`, for which it talks to the holder and freezes the job."""

import contextlib
import errno
import json
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flurm.node import processes, spool
from flurm.node.copies import watcher
from flurm.node.copies.watcher import Outcome, receive_frame, send_frame
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S
from flurm.node.stepd.instant_freeze import FrozenSteps
from flurm.node.user_file_ops import WATCH_OP
from flurm.trees import messages as operations
from flurm.trees.calls import Call, CopyError
from flurm.trees.messages import Commit, decode, encode

_ForHolder = (
    operations.StoreRead | operations.Missing | operations.Reserve | operations.Put | operations.Discard | Commit
)
_FromWatcher = _ForHolder | watcher.ListProcesses | watcher.Freeze | watcher.Thaw | Outcome


class WatcherLink:
    """The connection to the watcher of a job's directory. Any thread may call `close`."""

    def __init__(self, system: NodeSystem, job_id: int) -> None:
        """Start no watcher yet."""
        self._system, self._spool_dir, self._job_id = system, Path(system.env.settings.spool_dir), job_id
        self._channel: socket.socket | None = None
        self.is_closed = False
        self._frozen: FrozenSteps | None = None

    @property
    def is_connected(self) -> bool:
        """Whether a watcher has been started."""
        return self._channel is not None

    def close(self) -> None:
        """End the watcher and the round in progress."""
        self.is_closed = True
        self.disconnect()

    def start(self, request: dict[str, Any]) -> None:
        """Start a watcher. Raises OSError or OtpError."""
        self._channel, child_channel = socket.socketpair()
        with child_channel:
            start = m.SendToZygote(json.dumps(request | {"do": WATCH_OP}), (child_channel.fileno(),))
            if self.is_closed or not self._system.call(m.STEPS, start, CALL_TIMEOUT_S):
                raise OSError(errno.EAGAIN, "cannot start the process that reads the directory")

    def disconnect(self) -> None:
        """End the watcher. Another can be started."""
        channel, self._channel = self._channel, None
        if channel is not None:
            with contextlib.suppress(OSError):
                channel.shutdown(socket.SHUT_RDWR)
            channel.close()

    def ask(self, look: watcher.Look, connect: Callable[[], Call]) -> Outcome:
        """Have the watcher perform a round, and serve its requests. Raises OSError or ValueError."""
        if (channel := self._channel) is None:
            raise ConnectionResetError
        send_frame(channel, encode(look))
        try:
            return self._serve(channel, connect)
        finally:
            self._thaw()

    def _serve(self, channel: socket.socket, connect: Callable[[], Call]) -> Outcome:
        while not isinstance(request := decode(receive_frame(channel), _FromWatcher), Outcome):
            if self.is_closed:
                raise ConnectionAbortedError
            try:
                reply = encode(connect()(request) if isinstance(request, _ForHolder) else self._control(request))
            except CopyError as error:
                reply = error.encode()
            send_frame(channel, reply)
        return request

    def _control(self, request: watcher.ListProcesses | watcher.Freeze | watcher.Thaw) -> object:
        if isinstance(request, watcher.Thaw):
            return watcher.Answer(self._thaw())
        steps = spool.list_running_steps(self._spool_dir, self._job_id)
        if isinstance(request, watcher.ListProcesses):
            return watcher.Pids(
                [int(pid) for started in steps.values() for pid in processes.descendants(started["manager_pid"])]
            )
        self._frozen = self._frozen or FrozenSteps(steps)
        return watcher.Answer(True)

    def _thaw(self) -> bool:
        frozen, self._frozen = self._frozen, None
        return frozen is not None and frozen.thaw()
