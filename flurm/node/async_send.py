"""Non-blocking delivery of a single message over a new TCP connection. Standard library only."""

from __future__ import annotations

import errno
import select
import socket
from collections.abc import Callable

from flurm.node.event_loop import EventLoop
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["send_async"]


def send_async(loop: EventLoop, address: tuple[str, int], message: bytes, on_failure: Callable[[], None]) -> None:
    """Connect, send a message and close, driven by the event loop. Call `on_failure` if that fails."""
    connection = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_STREAM)
    connection.setblocking(False)
    unsent = bytearray(message)

    def on_writable(events: int) -> None:
        """Send more of the message, and close the connection when it is done or has failed."""
        try:
            if error := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(error, f"the step daemon cannot connect to {address[0]}:{address[1]}")
            del unsent[: connection.send(unsent, NO_SIGNAL)]
        except BlockingIOError:
            return
        except OSError:
            unsent.clear()
            on_failure()
        if not unsent:
            loop.unwatch(connection.fileno())
            connection.close()

    if connection.connect_ex(address) in (0, errno.EINPROGRESS):
        loop.watch(connection.fileno(), select.POLLOUT, on_writable)
    else:
        connection.close()
        on_failure()
