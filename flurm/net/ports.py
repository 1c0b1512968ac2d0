"""Listening at a host, or on one of several ports, and who connects from this host. Standard library only."""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
from collections.abc import Sequence
from pathlib import Path

from flurm.net.hosts import LOCALHOST, addresses_of

__all__ = [
    "diagnose",
    "families_of",
    "first_free",
    "listening",
    "listening_at_all_of",
    "local_user_between",
    "local_user_of",
    "socket_between",
    "to_bind",
]


_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _ESTABLISHED = 4, 20, 1
_DIAG_REPLY = struct.Struct("=4xH11xB62xII")
"""Of the answer: its type, and from an inet_diag_msg the state, uid and inode."""
_TABLE_READINGS = 3
"""It may skip a row while others change."""


def families_of(host: str) -> list[socket.AddressFamily]:
    """Those in which an address or a name can be listened at, IPv4 first. Raises OSError where a name has none."""
    if not host:
        return [socket.AF_INET]
    if host == "localhost":
        return sorted({socket.AF_INET6 if ":" in each else socket.AF_INET for each in addresses_of(host)})
    return sorted({each[0] for each in socket.getaddrinfo(host.encode(), None, type=socket.SOCK_STREAM)})


def to_bind(host: str, family: socket.AddressFamily) -> str:
    """What a socket of that family is bound to, to listen at a host."""
    return LOCALHOST if (host, family) == ("localhost", socket.AF_INET) else host


def listening(host: str, port: int, backlog: int | None = None) -> socket.socket:
    """A socket that listens there; `::` stands for every address, of IPv4 too. Raises OSError."""
    return _listening(host, port, families_of(host)[0], backlog)


def listening_at_all_of(
    host: str, port: int, *, in_each_family: bool, backlog: int | None = None
) -> list[socket.socket]:
    """As `listening`; `in_each_family`: at a name's address of IPv6 as well, if that is this host's. Raises OSError."""
    first = listening(host, port, backlog)
    if not in_each_family or first.family == socket.AF_INET6 or socket.AF_INET6 not in families_of(host):
        return [first]
    try:
        return [first, _listening(host, first.getsockname()[1], socket.AF_INET6, backlog)]
    except OSError as error:
        if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
            return [first]
        first.close()
        raise


def _listening(host: str, port: int, family: socket.AddressFamily, backlog: int | None) -> socket.socket:
    return socket.create_server(
        (to_bind(host, family), port), family=family, backlog=backlog, dualstack_ipv6=host == "::"
    )


def first_free(ports: Sequence[int], host: str = "") -> socket.socket:
    """A socket that listens on the first of them that it gets: on an address of IPv4, or on all. Raises OSError."""
    both = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    for port in ports:
        with contextlib.suppress(OSError):
            return socket.create_server((host, port), family=family, backlog=4096, dualstack_ipv6=both)
    raise OSError(errno.EADDRINUSE, f"cannot listen for connections: none of the ports {ports} is free")


def local_user_of(connection: socket.socket) -> int | None:
    """Whose the other end of a connection is, by the kernel's table; None where it is not on this host."""
    with contextlib.suppress(OSError):
        return local_user_between(connection.getpeername(), connection.getsockname())
    return None


def local_user_between(theirs: tuple[str, int], ours: tuple[str, int]) -> int | None:
    """The same of the connection between two addresses."""
    hosts = [host.removeprefix("::ffff:") if "." in host else host for host in (theirs[0], ours[0])]
    family = socket.AF_INET6 if ":" in hosts[0] else socket.AF_INET
    with contextlib.suppress(OSError):
        here, there = (socket.inet_pton(family, hosts[0]), theirs[1]), (socket.inet_pton(family, hosts[1]), ours[1])
        with contextlib.suppress(OSError, AttributeError):
            return _asked_of_the_kernel(family, here, there)
        return int(row[7]) if (row := _row_of(family, here, there)) else None
    return None


def socket_between(family: int, here: tuple[bytes, int], there: tuple[bytes, int]) -> int:
    """The inode of this host's end of a connection over TCP, whose addresses are packed; 0 where there is none."""
    with contextlib.suppress(OSError, struct.error):
        for _ in range(_TABLE_READINGS):
            if (row := _row_of(family, here, there)) and (inode := int(row[9])):
                return inode
    return 0


def _row_of(family: int, here: tuple[bytes, int], there: tuple[bytes, int]) -> list[str] | None:
    """That of an established connection in the kernel's table."""
    table, size = ("tcp6", 16) if family == socket.AF_INET6 else ("tcp", 4)
    wanted = [
        "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", host[:size])) + f":{port:04X}"
        for host, port in (here, there)
    ]
    rows = (line.split() for line in Path("/proc/net", table).read_text().splitlines())
    return next((row for row in rows if row[1:4] == [*wanted, "01"]), None)


def _asked_of_the_kernel(family: int, theirs: tuple[bytes, int], ours: tuple[bytes, int]) -> int | None:
    """By sock_diag(7), where there is that: the table takes long to read, and may skip a row while others change."""
    state, uid, _ = diagnose(family, theirs, ours)
    return uid if state == _ESTABLISHED else None


def diagnose(family: int, local: tuple[bytes, int], remote: tuple[bytes, int]) -> tuple[int, int, int]:
    """Return the state, uid and inode of a TCP socket, or of the listener at `local` if there is no such connection.

    Raises OSError, or AttributeError on a system without netlink.
    """
    ends = struct.pack("!HH16s16s", local[1], remote[1], local[0], remote[0])
    asked = struct.pack("=BBxxI36sI8s", family, socket.IPPROTO_TCP, 1 << _ESTABLISHED, ends, 0, b"\xff" * 8)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(asked), _SOCK_DIAG_BY_FAMILY, 1, 0, 0) + asked)
        answer = kernel.recv(1 << 12, socket.MSG_DONTWAIT)
    kind, state, uid, inode = _DIAG_REPLY.unpack_from(answer.ljust(_DIAG_REPLY.size, b"\0"))
    if kind != _SOCK_DIAG_BY_FAMILY:  # no such connection, or a kernel without the module: it says the same of both
        raise OSError(errno.ENOENT, "the kernel did not report which user owns the local TCP connection")
    return state, uid, inode
