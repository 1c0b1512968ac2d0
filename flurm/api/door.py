"""Where the workers of an executor call: a port, the names by which nodes may know this host, a thread for each."""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from functools import partial

from flurm.calls.line import Line
from flurm.client.connection import Controller
from flurm.client.steps.ports import bound
from flurm.config.addresses import is_loopback
from flurm.net.hosts import own_address
from flurm.threads import helper

__all__ = ["Door"]

STRANGERS = 64
"""So many at a time may be about to prove that they know the secret."""
_LOOPBACK = "127.0.0.1"
_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
"""Those of all doors. A fork lets go of them, or workers would not miss a program that it outlives."""


class Door:
    """Open from when it is made; on the loopback alone where all nodes are there. Raises NotSetUp."""

    def __init__(
        self, controller: Controller, nodes: Sequence[str], address: str | None, serve: Callable[[Line], None]
    ) -> None:
        is_local = address is None and bool(nodes) and all(each == "localhost" or is_loopback(each) for each in nodes)
        is_local = is_local and all(_is_this_host(host) for host, _ in controller.addresses)
        self._listener = bound(controller.config, _LOOPBACK if is_local else "")
        _sockets.add(self._listener)
        self._serve, self._patience_s = serve, controller.timeout_s
        self._places, self._is_open = threading.Semaphore(STRANGERS), True
        self.secret = secrets.token_bytes(32)
        self.port: int = self._listener.getsockname()[1]
        if is_local or address:
            self.hosts = [address or _LOOPBACK]
        else:
            ways = [own_address(each) for each in (*nodes[:1], *nodes[-1:], controller.addresses[0][0])]
            self.hosts = sorted(dict.fromkeys([*filter(None, ways), socket.gethostname()]), key=is_loopback)
        helper("accepts worker connections", self._accept).start()

    def close(self) -> None:
        """Let nobody else in."""
        self._is_open = False
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # wakes who accepts; where it does not, closing does
        self._listener.close()

    def _accept(self) -> None:
        while self._places.acquire() and self._is_open:
            try:
                helper("sends calls to a worker", partial(self._one, self._listener.accept()[0])).start()
            except (OSError, RuntimeError):  # no descriptor or no thread until somebody has left
                self._places.release()
                time.sleep(0.1 * self._is_open)

    def _one(self, connection: socket.socket) -> None:
        _sockets.add(connection)
        with connection, contextlib.suppress(OSError):  # a stranger, or a worker that has gone
            try:
                line = Line(connection, self.secret, is_worker=False, patience_s=self._patience_s)
            finally:
                self._places.release()
            self._serve(line)


def _let_go() -> None:
    for each in list(_sockets):
        each.close()


os.register_at_fork(after_in_child=_let_go)


def _is_this_host(name: str) -> bool:
    with contextlib.suppress(OSError):
        own = own_address(name) or ""
        return is_loopback(own) or own in (each[4][0] for each in socket.getaddrinfo(name, None))
    return False
