"""The daemon's side of `flurm.node.errands`: a user's file is read or written by a child that is that user."""

from __future__ import annotations

import errno
import json
import socket

from actors.node_daemon import messages as m
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S
from flurm.node.errands import PATIENCE_S
from flurm.portable.files import nameless

__all__ = ["have_done"]


def have_done(order: dict[str, object], system: NodeSystem, block: bytes = b"") -> tuple[int, bytes]:
    """Give an order to the zygote and wait for the child that carries it out: its errno, and what it has read."""
    ours, theirs = socket.socketpair()
    with nameless() as file, ours, theirs:
        file.write(block)
        handed = system.call(m.STEPS, m.HandOver(json.dumps(order), (file.fileno(), theirs.fileno())), CALL_TIMEOUT_S)
        theirs.close()
        if not handed:
            return errno.EAGAIN, b""
        ours.settimeout(PATIENCE_S)
        try:
            number = int(ours.recv(16) or errno.EIO)
        except TimeoutError:
            return errno.ETIMEDOUT, b""
        file.seek(len(block))
        return number, file.read()
