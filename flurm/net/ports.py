"""Listening on one of several ports. Standard library only."""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Sequence

__all__ = ["first_free"]


def first_free(ports: Sequence[int], host: str = "") -> socket.socket:
    """A socket that listens on the first of them that it gets: on an address of IPv4, or on all. Raises OSError."""
    both = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    for port in ports:
        with contextlib.suppress(OSError):
            return socket.create_server((host, port), family=family, backlog=4096, dualstack_ipv6=both)
    raise OSError(errno.EADDRINUSE, f"none of the ports {ports} is free")
