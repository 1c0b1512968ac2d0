"""Resolves and connects as separate steps, so that slow DNS does not count against the peer's timeout."""

import contextlib
import socket
import time
from collections.abc import Callable, Sequence

ServerCheck = Callable[[socket.socket], None]
"""Inspects a new connection before anything is sent, and raises OSError to reject its server."""

LOCALHOST = "127.0.0.1"
"""The address used for `localhost`, even if /etc/hosts has only ::1 for it or no entry."""
DNS_RETRY_DELAY_S = 60.0
"""How long a host is not looked up again after a name service outage. Each attempt can take many seconds."""
_MAX_CACHED_HOSTS = 1 << 16
_address_cache: dict[str, tuple[list[str], float]] = {}
"""Maps a host to its last known addresses and the time before which it is not looked up again."""


def is_ip_address(host: str) -> bool:
    """Return whether `host` is a literal IPv4 or IPv6 address."""
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except OSError, ValueError:
        return False
    return True


def resolve_host(host: str) -> list[str]:
    """Return a host's IP addresses, at least one, in the order to try them. Raises OSError."""
    if is_ip_address(host):
        return [host]
    if host != "localhost":
        return _resolve_with_fallback(host)
    with contextlib.suppress(OSError):
        # The daemons listen on 127.0.0.1, so the same port on ::1 is free for any other user to take.
        return list(dict.fromkeys([LOCALHOST, *_resolve_with_fallback(host)]))
    return [LOCALHOST]


def _resolve_with_fallback(host: str) -> list[str]:
    """Resolve a host, falling back to its last known addresses during a name service outage.

    Otherwise an outage would take all nodes down and lose their jobs.
    """
    cached, retry_at_s = _address_cache.get(host, ([], 0.0))
    if cached and time.monotonic() < retry_at_s:
        return cached
    try:
        addresses = _getaddrinfo(host)
    except OSError as error:
        if not cached or error.errno not in (socket.EAI_AGAIN, socket.EAI_FAIL):
            _address_cache.pop(host, None)
            raise
        _address_cache[host] = cached, time.monotonic() + DNS_RETRY_DELAY_S
        return cached
    if len(_address_cache) >= _MAX_CACHED_HOSTS:  # Cloud host names are never reused.
        _address_cache.clear()
    _address_cache[host] = addresses, 0.0
    return addresses


def _getaddrinfo(host: str) -> list[str]:
    """Look up a host's distinct IP addresses, with any IPv6 scope and no caching. Raises OSError."""
    try:
        results = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise OSError(f"{host!r} is not a valid host name") from error
    scoped = (f"{addr[0]}%{addr[3]}" if len(addr) == 4 and addr[3] else str(addr[0]) for *_, addr in results)
    return list(dict.fromkeys(scoped))


def connect_any(
    addresses: Sequence[str], port: int, timeout_s: float, check: ServerCheck | None = None
) -> socket.socket:
    """Connect to the first address that accepts, allowing `timeout_s` for each.

    Raises OSError, also if `check` rejects the server.
    """
    connection = _connect_to_first(addresses, port, timeout_s)
    try:
        if check is not None:
            check(connection)
    except OSError:
        connection.close()
        raise
    return connection


def _connect_to_first(addresses: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    """Connect to the first address that accepts within `timeout_s`, or raise the last one's OSError."""
    for address in addresses[:-1]:
        with contextlib.suppress(OSError):
            return _connect(address, port, timeout_s)
    return _connect(addresses[-1], port, timeout_s)


def _connect(address: str, port: int, timeout_s: float) -> socket.socket:
    """Connect to an address. IPv4 does without `getaddrinfo`, whose IDNA codec is slow to import."""
    if ":" in address or not is_ip_address(address):
        return socket.create_connection((address, port), timeout=timeout_s)
    connection = socket.socket()
    try:
        connection.settimeout(timeout_s)
        connection.connect((address, port & 0xFFFF))  # As in getaddrinfo. Ports on the wire may have 32 bits.
    except BaseException:
        connection.close()
        raise
    return connection


def local_address_for(peer: str) -> str | None:
    """Return the local address that routes to `peer`, or None if there is no route. Sends nothing."""
    with contextlib.suppress(OSError):
        for address in resolve_host(peer):
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((address, 9))
                return str(probe.getsockname()[0])
    return None
