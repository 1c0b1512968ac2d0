"""Connecting in two steps, since the time that the name service takes says nothing about the peer."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Sequence

__all__ = ["LOCALHOST", "ServerCheck", "addresses_of", "connected", "is_address", "own_address"]

ServerCheck = Callable[[socket.socket], None]
"""Inspects a new connection before anything is sent, and raises OSError to reject its server."""

LOCALHOST = "127.0.0.1"
"""Where `localhost` is listened at and found, also where /etc/hosts has only ::1 for it, or nothing."""
AWAY_S = 60.0
"""How long a name service that was away is not asked for that host again: each question may take many seconds."""
_MOST = 1 << 16
_last: dict[str, tuple[list[str], float]] = {}
"""Host -> its addresses as they were last found, and until when nobody looks for others."""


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
        # The daemons listen on 127.0.0.1, so the same port on ::1 is free for any other user to take.
        return list(dict.fromkeys([LOCALHOST, *_looked_up(host)]))
    return [LOCALHOST]


def _looked_up(host: str) -> list[str]:
    """While the name service is away a host is where it was, or all nodes would be down and their jobs lost."""
    known, until_s = _last.get(host, ([], 0.0))
    if known and time.monotonic() < until_s:
        return known
    try:
        found = _asked_for(host)
    except OSError as error:
        if not known or error.errno not in (socket.EAI_AGAIN, socket.EAI_FAIL):
            _last.pop(host, None)
            raise
        _last[host] = known, time.monotonic() + AWAY_S
        return known
    if len(_last) >= _MOST:  # in a cloud no name comes twice
        _last.clear()
    _last[host] = found, 0.0
    return found


def _asked_for(host: str) -> list[str]:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise OSError(f"{host!r} is not a valid host name") from error
    scoped = (f"{at[0]}%{at[3]}" if len(at) == 4 and at[3] else str(at[0]) for *_, at in found)
    return list(dict.fromkeys(scoped))


def connected(addresses: Sequence[str], port: int, timeout_s: float, check: ServerCheck | None = None) -> socket.socket:
    """To the first that takes a connection; each has so long. Raises OSError, also if `check` rejects the server."""
    connection = _connect_to_first(addresses, port, timeout_s)
    try:
        if check is not None:
            check(connection)
    except OSError:
        connection.close()
        raise
    return connection


def _connect_to_first(addresses: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    for each in addresses[:-1]:
        with contextlib.suppress(OSError):
            return socket.create_connection((each, port), timeout=timeout_s)
    return socket.create_connection((addresses[-1], port), timeout=timeout_s)


def own_address(peer: str) -> str | None:
    """That of this host on the way to another; None where there is no way. Nothing is sent."""
    with contextlib.suppress(OSError):
        for each in addresses_of(peer):
            family = socket.AF_INET6 if ":" in each else socket.AF_INET
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((each, 9))
                return str(probe.getsockname()[0])
    return None
