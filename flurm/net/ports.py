"""Listening on one of several ports, and who connects from this host. Standard library only."""

from __future__ import annotations

import contextlib
import errno
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

__all__ = ["first_free", "local_user_between", "local_user_of"]


def first_free(ports: Sequence[int], host: str = "") -> socket.socket:
    """A socket that listens on the first of them that it gets: on an address of IPv4, or on all. Raises OSError."""
    both = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    for port in ports:
        with contextlib.suppress(OSError):
            return socket.create_server((host, port), family=family, backlog=4096, dualstack_ipv6=both)
    raise OSError(errno.EADDRINUSE, f"none of the ports {ports} is free")


def local_user_of(connection: socket.socket) -> int | None:
    """Whose the other end of a connection over IPv4 is, by the kernel's table; None where it is not on this host."""
    with contextlib.suppress(OSError):
        return local_user_between(connection.getpeername(), connection.getsockname())
    return None


def local_user_between(theirs: tuple[str, int], ours: tuple[str, int]) -> int | None:
    """The same of the connection between two addresses."""
    with contextlib.suppress(OSError):
        ends = (theirs, ours)
        wanted = [f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}" for host, port in ends]
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
        return next((int(row[7]) for row in rows if row[1:4] == [*wanted, "01"]), None)
    return None
