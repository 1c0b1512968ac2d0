"""A process that replies to srun's launch request if flurmd dies while waiting for the prolog.

The step is already spooled, and the next flurmd starts it, but srun gives up if its connection breaks. A child of the
zygote therefore also holds the connection, with a prepared success reply.
"""

import base64
import contextlib
import json
import signal
import socket
from typing import Any

from flurm.node.process_setup import close_fds_except, reset_signals
from flurm.portable.sockets import NO_SIGNAL

FALLBACK_REPLY_OP = "stand in"
_TIMEOUT_S = 60


def build_fallback_request(reply: bytes) -> str:
    """Return the request to fork a process that answers srun's launch with `reply` if flurmd dies.

    Send it to the stepd fork server (zygote) with srun's socket and a channel to flurmd.
    """
    return json.dumps({"do": FALLBACK_REPLY_OP, "answer": base64.b64encode(reply).decode()})


def cancel_fallback(channel: socket.socket) -> None:
    """Tell the process that stands by to answer srun's launch request that flurmd will reply itself."""
    with contextlib.suppress(OSError):
        channel.send(b"\0", NO_SIGNAL)


def run_reply_fallback(request: dict[str, Any], connection: int, channel: socket.socket) -> None:
    """Answer srun's launch request on the descriptor `connection` if flurmd dies before doing so.

    The reply in `request` is sent if flurmd closes `channel` without cancelling. Call this in a dedicated process.
    """
    close_fds_except(connection, channel.fileno())
    reset_signals()
    signal.alarm(_TIMEOUT_S)
    with contextlib.suppress(OSError):
        if not channel.recv(1):
            socket.socket(fileno=connection).sendall(base64.b64decode(request["answer"]), NO_SIGNAL)
