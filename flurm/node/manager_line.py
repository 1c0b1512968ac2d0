"""The connection to the manager of one step (see `stepd`): orders go there, and news come, as lines of JSON."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flurm.node import ends, spool
from flurm.node.spec import Event, StepGivesUp, StepKey, StepStarted
from flurm.portable.sockets import NO_SIGNAL, connect_in

__all__ = ["ManagerLine", "reach"]

_CONNECT_PATIENCE_S = 5.0
_MOST_UNSENT = 64 * 1024


class ManagerLine:
    """That of a step that is not known to have ended, and what was heard over it. With the `uid` of its user, its
    manager may be given another step."""

    def __init__(self, key: StepKey, channel: socket.socket, attempts: int, uid: int | None) -> None:
        self.key = key
        self.uid = uid
        self.channel = channel
        self.received = b""
        self.unsent = bytearray()
        self.manager_pid = 0
        self.announced = self.rests = False
        self.status: dict[str, Any] | None = None
        self.attempts = attempts
        self.has_left = False
        """Whether the connection is closed, or no longer this step's."""

    @property
    def is_clogged(self) -> bool:
        """Whether a busy manager has left so much untaken that what users send is dropped; a signal is not."""
        return len(self.unsent) >= _MOST_UNSENT

    def flush(self) -> bool:
        """Sends what the manager takes now; False where there is no manager."""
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
        """What has come; nothing where the manager is gone."""
        try:
            return self.channel.recv(65536)
        except OSError:
            return b""

    def heard(self, data: bytes) -> Iterator[Event]:
        """The news in it, but for the step's end: that is noted in `status`."""
        *lines, self.received = (self.received + data).split(b"\n")
        for line in lines:
            event = json.loads(line)
            match event["event"]:
                case "started" if not self.announced:
                    self.announced, self.manager_pid = True, event.get("manager", 0)
                    yield StepStarted(self.key, event["pid"])
                case "tasks":
                    yield ends.tasks_told(self.key, event)
                case "gives up":
                    yield StepGivesUp(self.key)
                case "ended":
                    self.status = event["status"]
                case "rests":
                    self.rests = True


def reach(directory: Path) -> socket.socket | None:
    """A new connection to the manager of the step that is spooled there; None where it has none."""
    deadline = time.monotonic() + _CONNECT_PATIENCE_S
    while spool.has_manager(directory):
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connect_in(channel, directory, spool.CONTROL)
        except OSError:
            channel.close()
        else:
            return channel
        if time.monotonic() > deadline:
            raise RuntimeError(f"the step daemon of {directory.name} does not answer on {directory / spool.CONTROL}")
        time.sleep(0.01)
    return None
