"""What the daemon has done with a user's file, by a child of the zygote that has become that user.

An order says what, as whom and where; with it come a block, as an open file, and a socket on which the child answers
with an errno, 0 where all is done. Standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import signal
import socket
from typing import Any

from flurm.node import private_dirs
from flurm.node.bcast import write_block
from flurm.node.identity import become_user, let_go, reset_signals
from flurm.node.outputs import add_complaint, read_piece
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["PATIENCE_S", "run_errand"]

PATIENCE_S = 60
"""So long a file system has for a block."""
_ERRANDS = {"write": write_block, "read": read_piece, "complain": add_complaint}


def run_errand(order: dict[str, Any], block: int, answer: socket.socket) -> None:
    """Carries an order out, and answers. This process has nothing else to do."""
    number = errno.EIO
    try:
        let_go(block, answer.fileno())
        reset_signals()
        signal.alarm(PATIENCE_S + 1)
        if order.get("private"):
            private_dirs.enter(order["private"])
        become_user({"umask": 0o022} | order)
        _ERRANDS[order["do"]](order, block)
        number = 0
    except OSError as error:
        number = error.errno or errno.EIO
    except ValueError:
        number = errno.EINVAL
    finally:
        with contextlib.suppress(BrokenPipeError):  # nobody waits
            answer.send(str(number).encode(), NO_SIGNAL)
