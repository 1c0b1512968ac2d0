"""flurmd's connection to a `watcher`, for which it talks to the holder and freezes the job."""

import contextlib
import errno
import json
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from flurm.node import processes, spool
from flurm.node.copies import watcher
from flurm.node.copies.states import Ending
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
    """The connection to the watcher of a job's directory. Any thread may call `close` and `conclude`."""

    def __init__(self, system: NodeSystem, job_id: int, ending: Ending | None = None) -> None:
        """Start no watcher yet."""
        self._system, self._spool_dir, self._job_id = system, Path(system.env.settings.spool_dir), job_id
        self._channels: tuple[socket.socket, socket.socket] | None = None
        """The connections for rounds and for the run's ending."""
        self._ending, self.is_closed = ending, False
        self._frozen: FrozenSteps | None = None

    @property
    def is_connected(self) -> bool:
        """Whether a watcher has been started."""
        return self._channels is not None

    def close(self) -> None:
        """End the watcher and the round in progress."""
        self.is_closed = True
        self.disconnect()

    def conclude(self, ending: Ending) -> None:
        """Tell the watcher how the run has ended."""
        self._ending = ending
        if channels := self._channels:
            with contextlib.suppress(OSError):  # The next round starts another watcher.
                send_frame(channels[1], msgspec.json.encode(ending))

    def start(self, request: dict[str, Any]) -> None:
        """Start a watcher. Raises OSError or OtpError."""
        (channel, child_channel), (endings, child_endings) = socket.socketpair(), socket.socketpair()
        self._channels = channel, endings
        with child_channel, child_endings:
            start = m.SendToZygote(
                json.dumps(request | {"do": WATCH_OP}), (child_endings.fileno(), child_channel.fileno())
            )
            if self.is_closed or not self._system.call(m.STEPS, start, CALL_TIMEOUT_S):
                raise OSError(errno.EAGAIN, "cannot start the process that reads the directory")
        if self._ending:
            self.conclude(self._ending)

    def disconnect(self) -> None:
        """End the watcher. Another can be started."""
        channels, self._channels = self._channels, None
        for channel in channels or ():
            with contextlib.suppress(OSError):
                channel.shutdown(socket.SHUT_RDWR)
            channel.close()

    def ask(self, look: watcher.Look, connect: Callable[[], Call]) -> Outcome:
        """Have the watcher perform a round, and serve its requests. Raises OSError or ValueError."""
        if (channels := self._channels) is None:
            raise ConnectionResetError
        send_frame(channels[0], encode(look))
        try:
            return self._serve(channels[0], connect)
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
        # A stepd of release 0.4.0 would report the unknown command in the job's output.
        if self._frozen is None and all(started.get("can_freeze") for started in steps.values()):
            self._frozen = FrozenSteps(steps)
        return watcher.Answer(self._frozen is not None)

    def _thaw(self) -> bool:
        frozen, self._frozen = self._frozen, None
        return frozen is not None and frozen.thaw()
