"""Connections that stay open while nothing is said."""

import socket

__all__ = ["keep_alive"]

_TIMES = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 6}


def keep_alive(connection: socket.socket) -> None:
    """Have a connection over TCP break half a minute after the other end has lost it, and a minute later where that
    host is gone. Left to itself the kernel takes two hours, and firewalls forget an idle connection before."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _TIMES.items():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
