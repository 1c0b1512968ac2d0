"""Sends a message to whoever listens somewhere, without waiting for it. Standard library only."""

from __future__ import annotations

import errno
import select
import socket
from collections.abc import Callable

from flurm.node.loop import Loop
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["send_away"]


def send_away(loop: Loop, address: tuple[str, int], message: bytes, lost: Callable[[], None]) -> None:
    """Connects, sends, and closes, as the loop goes on; `lost` is called where that fails."""
    connection = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_STREAM)
    connection.setblocking(False)
    rest = bytearray(message)

    def go_on(events: int) -> None:
        try:
            if error := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(error, f"the step daemon cannot connect to {address[0]}:{address[1]}")
            del rest[: connection.send(rest, NO_SIGNAL)]
        except BlockingIOError:
            return
        except OSError:
            rest.clear()
            lost()
        if not rest:
            loop.leave(connection.fileno())
            connection.close()

    if connection.connect_ex(address) in (0, errno.EINPROGRESS):
        loop.watch(connection.fileno(), select.POLLOUT, go_on)
    else:
        connection.close()
        lost()
