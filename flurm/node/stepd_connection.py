"""flurmd's connection to one stepd, which carries commands and events as JSON lines."""

import json
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flurm.node import spool, step_results
from flurm.node.step_events import (
    StepAbortRequested,
    StepEvent,
    StepOpenedOutput,
    StepOverdue,
    StepStarted,
    StepSyncing,
)
from flurm.portable.sockets import NO_SIGNAL, connect_unix
from flurm.slurm.launch.spec import StepKey

_CONNECT_TIMEOUT_S = 5.0
_MAX_UNSENT_BYTES = 64 * 1024


class StepdConnection:
    """flurmd's connection to the stepd of an active step, with the state received over it.

    If `uid` is set, the stepd may be reused for another step of that user.
    """

    def __init__(self, key: StepKey, channel: socket.socket, attempts: int, uid: int | None) -> None:
        """Wrap the connected socket `channel` to the stepd of the step `key`.

        `attempts` is the number of stepds that have been asked to start the step. `uid` is the user for whom the stepd
        may be reused afterwards, or None.
        """
        self.key = key
        self.uid = uid
        self.channel = channel
        self.received = b""
        self.unsent = bytearray()
        self.stepd_pid = 0
        self.start_reported = self.is_idle = False
        self.status: dict[str, Any] | None = None
        self.attempts = attempts
        self.is_released = False
        """Whether the connection is closed or no longer belongs to this step."""

    @property
    def is_backlogged(self) -> bool:
        """Whether so many commands await the stepd that notify, PMI and attach commands are dropped.

        Signals are still queued.
        """
        return len(self.unsent) >= _MAX_UNSENT_BYTES

    def flush(self) -> bool:
        """Send as much as the stepd accepts without blocking. Return False if it is gone."""
        try:
            while self.unsent:
                del self.unsent[: self.channel.send(self.unsent, NO_SIGNAL | socket.MSG_DONTWAIT)]
        except BlockingIOError:
            pass
        except OSError:
            self.unsent.clear()
            return False
        return True

    def read(self) -> bytes:
        """Return the received bytes, or empty bytes if the stepd is gone."""
        try:
            return self.channel.recv(65536)
        except OSError:
            return b""

    def parse_events(self, data: bytes) -> Iterator[StepEvent]:
        """Yield the events in received data. The step's end is stored in `status` instead."""
        *lines, self.received = (self.received + data).split(b"\n")
        for line in lines:
            event = json.loads(line)
            match event["event"]:
                case "started" if not self.start_reported:
                    self.start_reported, self.stepd_pid = True, event.get("manager", 0)
                    yield StepStarted(self.key, event["pid"])
                case "tasks":
                    yield step_results.parse_task_event(self.key, event)
                case "gives up":
                    yield StepAbortRequested(self.key)
                case "overdue":
                    yield StepOverdue(self.key, event["run"], event["query"])
                case "opened":
                    yield StepOpenedOutput(self.key, event["run"], *event["sizes"])
                case "syncing":
                    yield StepSyncing(self.key, event["run"])
                case "ended":
                    self.status = event["status"]
                case "rests":
                    self.is_idle = True


def connect_to_stepd(directory: Path) -> socket.socket | None:
    """Connect to the stepd of the step spooled in `directory`. Return None if it has no stepd."""
    deadline = time.monotonic() + _CONNECT_TIMEOUT_S
    while spool.has_live_stepd(directory):
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connect_unix(channel, directory, spool.CONTROL)
        except OSError:
            channel.close()
        else:
            return channel
        if time.monotonic() > deadline:
            raise RuntimeError(f"the step daemon of {directory.name} does not answer on {directory / spool.CONTROL}")
        time.sleep(0.01)
    return None
