"""The daemon's side of managers whose step has ended, and who may take another of the same user (see `tenure`)."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket

import msgspec

from flurm.portable.sockets import NO_SIGNAL

__all__ = ["Resting", "wake"]

MOST = 64


def wake(pid: int) -> None:
    """Has a manager go on who has been sent an order: one that somebody has stopped would swallow it. 0: not known."""
    with contextlib.suppress(OSError):
        if pid:
            os.kill(pid, signal.SIGCONT)


class _Manager(msgspec.Struct, eq=False):
    uid: int
    channel: socket.socket
    rests: bool
    last: str
    """Its last step, as long as the spool has that: it would sync its end before it begins another."""
    pid: int


class Resting:
    """Their connections, to which nobody listens meanwhile; for one thread at a time."""

    def __init__(self) -> None:
        self._managers: list[_Manager] = []

    def add(self, uid: int, channel: socket.socket, last: str, *, rests: bool, pid: int = 0) -> None:
        """Keeps one, who has said already that it `rests`, or may yet. One whose connection is closed ends."""
        self._managers.append(_Manager(uid, channel, rests, last, pid))
        if len(self._managers) > MOST:
            self._managers.pop(0).channel.close()

    def forget(self, step: str) -> None:
        """The spool has a step no more."""
        for manager in self._managers:
            if manager.last == step:
                manager.last = ""

    def engage(self, uid: int, step: str) -> socket.socket | None:
        """Gives a step to the user's manager that has had one last, first to those with nothing to sync: its
        connection. None where none rests."""
        order = json.dumps({"do": "manage", "step": step}).encode() + b"\n"
        his = [each for each in reversed(self._managers) if each.uid == uid]
        for manager in sorted(his, key=lambda each: bool(each.last)):
            try:
                if not (manager.rests or manager.channel.recv(4096, socket.MSG_DONTWAIT)):
                    raise ConnectionResetError
                if manager.channel.send(order, NO_SIGNAL | socket.MSG_DONTWAIT) < len(order):
                    raise ConnectionResetError
            except BlockingIOError:
                continue
            except OSError:
                manager.channel.close()
                self._managers.remove(manager)
            else:
                self._managers.remove(manager)
                wake(manager.pid)
                return manager.channel
        return None

    def dismiss(self) -> None:
        """Has all of them end."""
        while self._managers:
            self._managers.pop().channel.close()
