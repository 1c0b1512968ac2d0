"""A bidirectional relay between two sockets."""

import contextlib
import socket

from flurm.util.threads import background_thread


def splice(first: socket.socket, second: socket.socket) -> None:
    """Copy data in both directions between two sockets until either one closes."""
    first.settimeout(None)
    second.settimeout(None)
    reverse_thread = background_thread("relays data between two connections", lambda: _copy(second, first))
    reverse_thread.start()
    _copy(first, second)
    reverse_thread.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Relay data from `source` to `target` until end of stream or an error, then shut down both."""
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    for sock in (source, target):
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
