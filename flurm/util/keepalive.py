"""TCP keepalive settings for long-lived idle connections."""

import socket

_TCP_OPTIONS = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 6}


def enable_keepalive(connection: socket.socket) -> None:
    """Enable TCP keepalive, which detects a dropped connection after 30 s and a dead host after 90 s.

    The kernel's default is two hours, and firewalls drop idle connections sooner than that.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _TCP_OPTIONS.items():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
