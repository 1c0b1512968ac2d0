"""Who answers an srun in the daemon's place, should that die while the answer waits for a prolog.

The step is in the spool by then, and the next daemon begins it; but srun gives up on a connection that breaks. So a
child of the zygote holds the connection too, with the answer that the step is taken. Standard library only.
"""

from __future__ import annotations

import base64
import contextlib
import json
import signal
import socket
from typing import Any

from flurm.node.identity import let_go, reset_signals
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["STAND_IN", "dismiss", "order_to_say", "stand_in"]

STAND_IN = "stand in"
_PATIENCE_S = 60


def order_to_say(answer: bytes) -> str:
    """The order for the zygote; with it go srun's connection and one end of a line to the daemon."""
    return json.dumps({"do": STAND_IN, "answer": base64.b64encode(answer).decode()})


def dismiss(line: socket.socket) -> None:
    """The daemon answers by itself."""
    with contextlib.suppress(OSError):
        line.send(b"\0", NO_SIGNAL)


def stand_in(order: dict[str, Any], connection: int, line: socket.socket) -> None:
    """Gives the answer where the line ends without a word. This process has nothing else to do."""
    let_go(connection, line.fileno())
    reset_signals()
    signal.alarm(_PATIENCE_S)
    with contextlib.suppress(OSError):
        if not line.recv(1):
            socket.socket(fileno=connection).sendall(base64.b64decode(order["answer"]), NO_SIGNAL)
