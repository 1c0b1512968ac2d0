"""Connecting in two steps, since the time that the name service takes says nothing about the peer."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence

__all__ = ["LOCALHOST", "addresses_of", "connected", "is_address"]

LOCALHOST = "127.0.0.1"
"""Where `localhost` is listened at and found, also where /etc/hosts has only ::1 for it, or nothing."""


def is_address(host: str) -> bool:
    """Whether there is nothing to look up."""
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except (OSError, ValueError):
        return False
    return True


def addresses_of(host: str) -> list[str]:
    """Those of a host, at least one, in the order in which they are to be tried. Raises OSError."""
    if is_address(host):
        return [host]
    if host != "localhost":
        return _looked_up(host)
    with contextlib.suppress(OSError):
        return list(dict.fromkeys([*_looked_up(host), LOCALHOST]))
    return [LOCALHOST]


def _looked_up(host: str) -> list[str]:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise OSError(f"{host!r} is no name of a host") from error
    scoped = (f"{at[0]}%{at[3]}" if len(at) == 4 and at[3] else str(at[0]) for *_, at in found)
    return list(dict.fromkeys(scoped))


def connected(addresses: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    """To the first that takes a connection; each has so long. Raises OSError."""
    for each in addresses[:-1]:
        with contextlib.suppress(OSError):
            return socket.create_connection((each, port), timeout=timeout_s)
    return socket.create_connection((addresses[-1], port), timeout=timeout_s)
