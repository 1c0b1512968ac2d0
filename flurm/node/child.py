"""A task as its step's manager sees it: its process, what it tells while it is set up, and how it ended.

Standard library only.
"""

from __future__ import annotations

import contextlib
import json
import socket
from typing import Any

from flurm.node import task
from flurm.portable.sockets import receive_message, send_message

__all__ = ["Child"]


class Child:
    """One task. `plan` says what it is to run (see `task.tasks_of`); `channel` is there until it is set up."""

    def __init__(self, plan: dict[str, Any]) -> None:
        self.plan = plan
        self.pid = 0
        self.channel: socket.socket | None = None
        self.stderr = -1
        """Its error output, for the manager to say something there; -1 where there is none yet."""
        self.output_files: dict[str, list[int]] = {}
        """The files that a batch script has opened, until the manager records them."""
        self.labeller = 0
        self.begins = False
        self.is_declined = False
        """Whether the `starter` has left it to Python."""
        self.is_told_to_end = False
        """Whether it was sent SIGTERM or SIGKILL with its step: then its status does not say what went wrong."""
        self.failure: dict[str, Any] | None = None
        self.wait_status: int | None = None

    @property
    def lives(self) -> bool:
        """Whether its process is there."""
        return bool(self.pid) and self.wait_status is None

    @property
    def has_begun(self) -> bool:
        """Whether its program was reached, or the site's TaskProlog before it."""
        return self.begins and self.failure is None

    @property
    def is_opening(self) -> bool:
        """Whether it may still have files to open."""
        return self.channel is not None and self.stderr < 0 and self.failure is None

    def let_go(self) -> None:
        """Has a task go on that waits for that."""
        if self.channel is not None:
            with contextlib.suppress(OSError):
                send_message(self.channel, b"go")

    def follow(self, pid: int, channel: socket.socket) -> None:
        """This is its process, and where it tells."""
        channel.setblocking(False)
        self.pid, self.channel = pid, channel

    def hear(self) -> list[str]:
        """Takes in what the task has told so far; what it has for the daemon's log."""
        texts = []
        while self.channel is not None:
            try:
                data, handles = receive_message(self.channel, task.MESSAGE_BYTES, 1)
            except BlockingIOError:
                break
            except OSError:
                data, handles = b"", []
            if handles:
                self.stderr = handles[0]
            if data:
                texts += self._note(json.loads(data))
            if not data or self.is_declined:
                self.channel.close()
                self.channel = None
        return texts

    def _note(self, told: dict[str, Any]) -> list[str]:
        match told:
            case {"labeller": int(pid)}:
                self.labeller = pid
            case {"output_files": dict(files)}:
                self.output_files = files
            case {"log": str(text)}:
                return [text]
            case {"begins": True}:
                self.begins = True
            case {"declines": True}:
                self.is_declined, self.begins = True, False
            case {"stage": str(), "error": str()}:
                self.failure = {name: value for name, value in told.items() if value is not None}
        return []
