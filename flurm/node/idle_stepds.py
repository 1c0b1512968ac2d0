"""flurmd's pool of stepds that have finished a step and can run another for the same user."""

import contextlib
import json
import os
import signal
import socket

import msgspec

from flurm.portable.sockets import NO_SIGNAL

MAX_IDLE = 64


def wake_stepd(pid: int) -> None:
    """Send SIGCONT so that a stopped stepd reads its commands. A PID of 0 means unknown and is ignored."""
    with contextlib.suppress(OSError):
        if pid:
            os.kill(pid, signal.SIGCONT)


class _IdleStepd(msgspec.Struct, eq=False):
    """A step daemon that has finished its step and can be reused for the same user."""

    uid: int
    channel: socket.socket
    is_idle: bool
    last_step: str
    """The previous step while it is still in the spool. The stepd must sync that result before starting another."""
    pid: int


class IdleStepdPool:
    """The connections to reusable stepds, which are not polled while idle. Not thread-safe."""

    def __init__(self) -> None:
        """Create an empty pool of reusable step daemons."""
        self._stepds: list[_IdleStepd] = []

    def add(self, uid: int, channel: socket.socket, last_step: str, *, is_idle: bool, pid: int = 0) -> None:
        """Keep the stepd at `channel` for another step of the same user.

        `last_step` is the spool directory name of the step it finished. `is_idle` says whether it has already reported
        that it is idle. If the pool is full, close the oldest connection, which makes that stepd exit.
        """
        self._stepds.append(_IdleStepd(uid, channel, is_idle, last_step, pid))
        if len(self._stepds) > MAX_IDLE:
            self._stepds.pop(0).channel.close()

    def on_step_purged(self, step: str) -> None:
        """Record that a step has left the spool, so its stepd no longer needs to sync the result."""
        for stepd in self._stepds:
            if stepd.last_step == step:
                stepd.last_step = ""

    def assign(self, uid: int, step: str) -> socket.socket | None:
        """Give a step to one of the user's idle stepds and return its connection, or None if none is idle.

        `step` is the name of the step's spool directory. Prefer a stepd that need not first sync its previous result to
        disk, then the most recently used.
        """
        command = json.dumps({"do": "manage", "step": step}).encode() + b"\n"
        candidates = [entry for entry in reversed(self._stepds) if entry.uid == uid]
        for stepd in sorted(candidates, key=lambda entry: bool(entry.last_step)):
            try:
                if not (stepd.is_idle or stepd.channel.recv(4096, socket.MSG_DONTWAIT)):
                    raise ConnectionResetError
                if stepd.channel.send(command, NO_SIGNAL | socket.MSG_DONTWAIT) < len(command):
                    raise ConnectionResetError
            except BlockingIOError:
                continue
            except OSError:
                stepd.channel.close()
                self._stepds.remove(stepd)
            else:
                self._stepds.remove(stepd)
                wake_stepd(stepd.pid)
                return stepd.channel
        return None

    def close_all(self) -> None:
        """Close all connections, which makes the idle stepds exit."""
        while self._stepds:
            self._stepds.pop().channel.close()
