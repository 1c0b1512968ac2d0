"""Socket operations for listeners and handlers, written to use few system calls."""

import select
import socket
import time
from collections.abc import Iterable, Sequence
from itertools import product

from flurm.net.ports import address_families, bind_address
from flurm.util import inherited_fds
from flurm.util.threads import blocking_section


class _ListeningSocket(socket.socket):
    """A socket whose `accept` is faster, because it does not convert the family and the type to enums each time."""

    family, type = socket.SocketType.family, socket.SocketType.type  # type: ignore[assignment]


def bind_sockets(host: str, ports: Iterable[int], *, in_each_family: bool = False) -> list[socket.socket]:
    """Bind non-blocking sockets to the given ports without listening yet. Raises OSError.

    `::` means all addresses, including IPv4. A name with both IPv4 and IPv6 addresses binds only IPv4, unless
    `in_each_family` is set.
    """
    sockets: list[socket.socket] = []
    try:
        for family, port in product(address_families(host)[: None if in_each_family else 1], ports):
            if inherited := inherited_fds.take_tcp_socket(family, bind_address(host, family), port):
                sockets.append(_ListeningSocket(fileno=inherited.detach()))
                sockets[-1].setblocking(False)
                continue
            sock: socket.socket = _ListeningSocket(family)
            sockets.append(sock)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            sock.setblocking(False)
            sock.bind((bind_address(host, family), port))
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


def accept_connection(listening: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
    """Accept a connection and return it with the peer's address, unmapping IPv4-in-IPv6. Raises OSError."""
    connection, (host, port, *_) = listening.accept()
    return connection, (host.removeprefix("::ffff:"), port)


def recv_available(connection: socket.socket, max_bytes: int, timeout_s: float) -> bytes:
    """Receive the available bytes, waiting up to `timeout_s`. Raises BlockingIOError if there are none.

    This avoids a socket timeout, which would cost two system calls for each read and write.
    """
    try:
        return connection.recv(max_bytes, socket.MSG_DONTWAIT)
    except BlockingIOError:
        if not timeout_s:
            raise
    poller = select.poll()
    poller.register(connection, select.POLLIN)
    poller.poll(timeout_s * 1000)
    return connection.recv(max_bytes, socket.MSG_DONTWAIT)


def send_blocks(connection: socket.socket, blocks: Iterable[bytes], timeout_s: float) -> None:
    """Send a large reply as its blocks are produced. Raises OSError when all of it takes longer than `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    with blocking_section():
        for block in blocks:
            if (remaining_s := deadline_s - time.monotonic()) <= 0:
                raise TimeoutError("timed out")
            connection.settimeout(remaining_s)
            connection.sendall(block)


def send_all(connection: socket.socket, parts: Sequence[bytes], timeout_s: float) -> None:
    """Send a reply to a client that may read slowly. Raises OSError when it takes longer than `timeout_s`.

    A small reply fits into the socket's buffer and costs one system call.
    """
    total = sum(map(len, parts))
    try:
        sent = connection.sendmsg(parts, (), socket.MSG_DONTWAIT)
    except BlockingIOError:
        sent = 0
    if sent == total:
        return
    connection.settimeout(timeout_s)
    with blocking_section():
        for part in parts:
            if sent < len(part):
                connection.sendall(memoryview(part)[sent:])
            sent = max(0, sent - len(part))
