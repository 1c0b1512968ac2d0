"""Opens listening sockets and identifies the local user behind a TCP connection."""

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Sequence
from pathlib import Path

from flurm.net.hosts import LOCALHOST, resolve_host
from flurm.portable.socket_owners import TCP_ESTABLISHED, query_sock_diag
from flurm.util import inherited_fds

_MAX_PROC_READS = 3
"""A read of /proc/net/tcp can skip a row while other rows change."""


def address_families(host: str) -> list[socket.AddressFamily]:
    """Return the address families of a host name or address, IPv4 first. Raises OSError if it has none."""
    if not host:
        return [socket.AF_INET]
    if host == "localhost":
        return sorted({socket.AF_INET6 if ":" in address else socket.AF_INET for address in resolve_host(host)})
    return sorted({address[0] for address in socket.getaddrinfo(host.encode(), None, type=socket.SOCK_STREAM)})


def bind_address(host: str, family: socket.AddressFamily) -> str:
    """Return the address to bind for `host` in a family, mapping `localhost` to 127.0.0.1 for IPv4."""
    return LOCALHOST if (host, family) == ("localhost", socket.AF_INET) else host


def listen_on(host: str, port: int, backlog: int | None = None) -> socket.socket:
    """Open a listening socket. `::` means all addresses, including IPv4. Raises OSError."""
    return _create_server(host, port, address_families(host)[0], backlog)


def listen_on_families(
    host: str, port: int, *, in_each_family: bool, backlog: int | None = None
) -> list[socket.socket]:
    """Open a listening socket, plus one on the name's local IPv6 address with `in_each_family`. Raises OSError."""
    first = listen_on(host, port, backlog)
    if not in_each_family or first.family == socket.AF_INET6 or socket.AF_INET6 not in address_families(host):
        return [first]
    try:
        return [first, _create_server(host, first.getsockname()[1], socket.AF_INET6, backlog)]
    except OSError as error:
        if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
            return [first]
        first.close()
        raise


def _create_server(host: str, port: int, family: socket.AddressFamily, backlog: int | None) -> socket.socket:
    """Open a listening TCP socket in one address family. The host `::` also accepts IPv4."""
    return inherited_fds.take_tcp_socket(family, bind_address(host, family), port) or socket.create_server(
        (bind_address(host, family), port), family=family, backlog=backlog, dualstack_ipv6=host == "::"
    )


def listen_on_path(path: Path, mode: int) -> socket.socket:
    """Listen on a Unix socket with the given permissions. Raises OSError.

    An existing file is replaced, so the caller must hold the directory's lock.
    """
    if inherited := inherited_fds.take_unix_socket(str(path)):
        return inherited
    path.unlink(missing_ok=True)
    with contextlib.ExitStack() as on_failure:
        sock = on_failure.enter_context(socket.socket(socket.AF_UNIX))
        os.fchmod(sock.fileno(), 0o600)  # The file inherits this mode, so it is never exposed by accident.
        sock.bind(str(path))
        path.chmod(mode)
        sock.listen()
        on_failure.pop_all()
    return sock


def listen_on_first_free(ports: Sequence[int], host: str = "") -> socket.socket:
    """Listen on the first free port of `ports`, at an IPv4 address or on all addresses. Raises OSError."""
    dual_stack = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if dual_stack else socket.AF_INET
    for port in ports:
        with contextlib.suppress(OSError):
            return socket.create_server((host, port), family=family, backlog=4096, dualstack_ipv6=dual_stack)
    raise OSError(errno.EADDRINUSE, f"cannot listen for connections: none of the ports {ports} is free")


def local_peer_uid(connection: socket.socket) -> int | None:
    """Return the UID that owns the other end of a TCP connection, or None if it is not on this host."""
    with contextlib.suppress(OSError):
        return local_peer_uid_by_address(connection.getpeername(), connection.getsockname())
    return None


def local_peer_uid_by_address(peer: tuple[str, int], local: tuple[str, int]) -> int | None:
    """Return the UID that owns the `peer` end of a TCP connection, or None if it is not on this host."""
    hosts = [host.removeprefix("::ffff:") if "." in host else host for host in (peer[0], local[0])]
    family = socket.AF_INET6 if ":" in hosts[0] else socket.AF_INET
    with contextlib.suppress(OSError):
        peer_end, local_end = (
            (socket.inet_pton(family, hosts[0]), peer[1]),
            (socket.inet_pton(family, hosts[1]), local[1]),
        )
        with contextlib.suppress(OSError, AttributeError):
            return _uid_from_sock_diag(family, peer_end, local_end)
        return int(row[7]) if (row := _find_proc_row(family, peer_end, local_end)) else None
    return None


def socket_inode(family: int, local: tuple[bytes, int], remote: tuple[bytes, int]) -> int:
    """Return the inode of the local end of a TCP connection with these packed addresses, or 0 if none exists."""
    with contextlib.suppress(OSError, struct.error):
        for _ in range(_MAX_PROC_READS):
            if (row := _find_proc_row(family, local, remote)) and (inode := int(row[9])):
                return inode
    return 0


def _find_proc_row(family: int, local: tuple[bytes, int], remote: tuple[bytes, int]) -> list[str] | None:
    """Return the /proc/net/tcp or tcp6 row of an established connection, or None."""
    table, size = ("tcp6", 16) if family == socket.AF_INET6 else ("tcp", 4)
    endpoints = [
        "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", host[:size])) + f":{port:04X}"
        for host, port in (local, remote)
    ]
    rows = (line.split() for line in Path("/proc/net", table).read_text().splitlines())
    return next((row for row in rows if row[1:4] == [*endpoints, "01"]), None)


def _uid_from_sock_diag(family: int, peer: tuple[bytes, int], local: tuple[bytes, int]) -> int | None:
    """Return the owner of an established connection's `peer` end from sock_diag(7), or None.

    This is faster than reading /proc, and cannot skip a row.
    """
    state, uid, _ = query_sock_diag(family, peer, local)
    return uid if state == TCP_ESTABLISHED else None
