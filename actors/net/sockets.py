"""What a listener and its handlers do with sockets: bind, accept, read and answer, with few system calls."""

from __future__ import annotations

import select
import socket
from collections.abc import Iterable, Sequence
from itertools import product

from flurm.net.ports import families_of, to_bind
from flurm.threads import waiting

__all__ = ["accepted", "bound", "received", "send_all"]


def bound(host: str, ports: Iterable[int], *, in_each_family: bool = False) -> list[socket.socket]:
    """Sockets that have the ports, and do not listen yet. Raises OSError.

    `::` stands for every address, of IPv4 too. A name that has addresses of both families stands for that of IPv4,
    unless it is to be bound `in_each_family`.
    """
    made: list[socket.socket] = []
    try:
        for family, port in product(families_of(host)[: None if in_each_family else 1], ports):
            each = socket.socket(family)
            made.append(each)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if each.family == socket.AF_INET6:
                each.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            each.setblocking(False)
            each.bind((to_bind(host, family), port))
    except OSError:
        for each in made:
            each.close()
        raise
    return made


def accepted(listening: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
    """A new connection and whom it is from; an IPv4 address looks the same on every socket. Raises OSError."""
    connection, (host, port, *_) = listening.accept()
    return connection, (host.removeprefix("::ffff:"), port)


def received(connection: socket.socket, most: int, patience_s: float) -> bytes:
    """What is there, or comes soon. A socket with a timeout would take two system calls for each read and write."""
    try:
        return connection.recv(most, socket.MSG_DONTWAIT)
    except BlockingIOError:
        if not patience_s:
            raise
    waiter = select.poll()
    waiter.register(connection, select.POLLIN)
    waiter.poll(patience_s * 1000)
    return connection.recv(most, socket.MSG_DONTWAIT)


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
    with waiting():
        for part in parts:
            if sent < len(part):
                connection.sendall(memoryview(part)[sent:])
            sent = max(0, sent - len(part))
