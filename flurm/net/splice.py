"""Two connections joined, so that each reads what the other writes."""

from __future__ import annotations

import contextlib
import socket

from flurm.threads import helper

__all__ = ["splice"]


def splice(one: socket.socket, other: socket.socket) -> None:
    """Copy both ways until either has closed."""
    one.settimeout(None)
    other.settimeout(None)
    back = helper("relays data between two connections", lambda: _copy(other, one))
    back.start()
    _copy(one, other)
    back.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    for each in (source, target):
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
