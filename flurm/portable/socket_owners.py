"""Asks the Linux kernel which user runs a TCP server on this host."""

import contextlib
import errno
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

TCP_ESTABLISHED = 1

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY = 4, 20
_DIAG_REPLY = struct.Struct("=4xH11xB62xII")
"""A netlink reply's message type, and the state, UID and inode from its inet_diag_msg."""
_Endpoint = tuple[bytes, int]
_IPV4_MAPPED = bytes(10) + b"\xff\xff"


def server_uids(connection: socket.socket) -> set[int] | None:
    """Return the users who may hold the server's end of a client's connection.

    The set is empty if that end cannot be found. Returns None if the server is on another host, or if the system does
    not report the owners of sockets. Raises OSError if the connection has been reset.
    """
    peer = connection.getpeername()
    server, client = _endpoint(*peer[:2]), _endpoint(*connection.getsockname()[:2])
    if server[0] != client[0] and not peer[0].removeprefix("::ffff:").startswith("127."):
        return None
    # A connection has no owner until it is accepted. Until then the listener stands in for it.
    listener = bytes(len(server[0])), 0
    for find in (_owners_from_netlink, _owners_from_proc):
        if uids := set(find(server, client)) or set(find(server, listener)):
            return uids
    return set() if set(_owners_from_netlink(client, server)) or set(_owners_from_proc(client, server)) else None


def listener_uids(address: str, port: int) -> set[int]:
    """Return the users who listen on a port at an IP address of this host."""
    server = _endpoint(address, port)
    return set(_owners_from_proc(server, (bytes(len(server[0])), 0)))


def query_sock_diag(family: int, local: _Endpoint, remote: _Endpoint) -> tuple[int, int, int]:
    """Return the state, uid and inode of a TCP socket, or of the listener at `local` if there is no such connection.

    Raises OSError, or AttributeError on a system without netlink.
    """
    endpoints = struct.pack("!HH16s16s", local[1], remote[1], local[0], remote[0])
    request = struct.pack("=BBxxI36sI8s", family, socket.IPPROTO_TCP, 1 << TCP_ESTABLISHED, endpoints, 0, b"\xff" * 8)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(request), _SOCK_DIAG_BY_FAMILY, 1, 0, 0) + request)
        response = kernel.recv(1 << 12, socket.MSG_DONTWAIT)
    kind, state, uid, inode = _DIAG_REPLY.unpack_from(response.ljust(_DIAG_REPLY.size, b"\0"))
    if kind != _SOCK_DIAG_BY_FAMILY:  # The same error means no such connection or no kernel module.
        raise OSError(errno.ENOENT, "the kernel did not report which user owns the local TCP connection")
    return state, uid, inode


def _endpoint(address: str, port: int) -> _Endpoint:
    """Return (packed IP address, port), dropping any IPv6 zone and unwrapping a mapped IPv4 address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    return socket.inet_pton(family, address.partition("%")[0]).removeprefix(_IPV4_MAPPED), port


def _owners_from_netlink(local: _Endpoint, remote: _Endpoint) -> Iterator[int]:
    """Yield the UID of the TCP socket with these endpoints, if netlink's sock_diag reports an owner."""
    with contextlib.suppress(OSError, AttributeError):
        _, uid, inode = query_sock_diag(socket.AF_INET if len(local[0]) == 4 else socket.AF_INET6, local, remote)
        if inode:
            yield uid


def _owners_from_proc(local: _Endpoint, remote: _Endpoint) -> Iterator[int]:
    """Yield the UID of each TCP socket with these endpoints in /proc/net/tcp and /proc/net/tcp6.

    Sockets bound to a wildcard address also match. A remote port of 0 selects listeners.
    """
    addresses = local[0], bytes(len(local[0])), bytes(16)
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for row in map(str.split, Path("/proc/net", table).read_text().splitlines()[1:]):
                if row[1].endswith(f":{local[1]:04X}") and row[2].endswith(f":{remote[1]:04X}") and row[9] != "0":
                    is_peer = not remote[1] or _parse_proc_address(row[2]) == remote[0]
                    if is_peer and _parse_proc_address(row[1]) in addresses:
                        yield int(row[7])


def _parse_proc_address(column: str) -> bytes:
    """Convert an address column of /proc/net/tcp to packed bytes."""
    words = struct.iter_unpack("!I", bytes.fromhex(column.partition(":")[0]))
    return b"".join(struct.pack("=I", *word) for word in words).removeprefix(_IPV4_MAPPED)
