"""Ports at which a command is called back: on every address, as it is not known by which one a node knows this host."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from functools import partial

from flurm.client.errors import NotSetUp
from flurm.config import Config
from flurm.net.ports import first_free
from flurm.threads import helper
from protocol.errors import ProtocolError

__all__ = ["bound", "listen"]

AT_ONCE = 64


def listen(config: Config, serve: Callable[[socket.socket], None], lasting: int = 0) -> int:
    """Have each connection served by a thread, of which so many may be `lasting`; the port. Raises NotSetUp.

    Who connects has MessageTimeout for each of his words, until `serve` gives him more.
    """
    listener, places = bound(config), threading.Semaphore(AT_ONCE + lasting)

    def one(connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError, ProtocolError):  # a stranger, or somebody who has gone
            connection.settimeout(config.message_timeout)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            serve(connection)
        places.release()

    def accept() -> None:
        while places.acquire():
            try:
                helper("serves a connection", partial(one, listener.accept()[0])).start()
            except OSError:  # no descriptor until somebody has left
                places.release()
                time.sleep(0.1)

    helper("accepts connections", accept).start()
    return int(listener.getsockname()[1])


def bound(config: Config, host: str = "") -> socket.socket:
    """A socket that listens on a port of SrunPortRange. Raises NotSetUp."""
    allowed = config.srun_port_range or "0"
    first, _, last = allowed.strip("[]").partition("-")
    try:
        return first_free(range(int(first), int(last or first) + 1), host)
    except (OSError, ValueError, OverflowError) as error:
        raise NotSetUp(f"no port is free in SrunPortRange={allowed}") from error
