"""Sockets: who is at the other end, and pairs that carry whole messages with open files.

Linux has such pairs (SOCK_SEQPACKET). Elsewhere they are streams, on which each message follows its length.
"""

from __future__ import annotations

import array
import contextlib
import fcntl
import os
import select
import socket
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from flurm.portable import IS_LINUX

__all__ = [
    "HANGS_UP", "LONGEST_PATH", "NO_SIGNAL", "UnixSocket",
    "connect_in", "has_hung_up", "has_unsent", "ignore_callers", "message_pair", "peer_of", "receive_message",
    "send_message", "unacknowledged", "unanswered_s",
]  # fmt: skip

LONGEST_PATH = 107 if IS_LINUX else 103
"""Bytes that the path of a unix socket may have."""
NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""The flag for sending to whoever may have gone."""
HANGS_UP = select.POLLRDHUP if IS_LINUX else select.POLLHUP
"""The event of a peer that has closed its side."""

_UCRED, _XUCRED = struct.Struct("iII"), struct.Struct("IIh16I")
_SOL_LOCAL, _LOCAL_PEERCRED, _LOCAL_PEERPID = 0, 1, 2
_SIOCOUTQ, _SIOCOUTQNSD, _SO_NWRITE = 0x5411, 0x894B, 0x1024
_LAST_DATA_SENT = struct.Struct("44xI")
"""Of TCP_INFO: milliseconds since then, or since the connection was made."""
_HEAD = struct.Struct("I?")
"""A message's length, and whether its sender waits to hear that it has come."""
_PATIENCE_S = 30.0
_SO_ATTACH_FILTER = 26
_ALL_BUT_SYN = ((0x30, 0, 0, 13), (0x45, 0, 1, 0x02), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFFFFFF))
"""Classic BPF over a TCP segment: load its flags; is SYN among them; then keep nothing; else keep all."""


class UnixSocket(Protocol):
    """What can be asked for its options: a socket, or what asyncio shows of one."""

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...


def peer_of(connection: UnixSocket) -> tuple[int, int, int]:
    """Process, user and group of whoever has connected, as the kernel noted them. Raises OSError."""
    if IS_LINUX:
        pid, uid, gid = _UCRED.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
        return pid, uid, gid
    _, uid, _, gid, *_ = _XUCRED.unpack(connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
    pid = 0
    with contextlib.suppress(OSError):  # it has gone already
        (pid,) = struct.unpack("i", connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID, 4))
    return pid, uid, gid


def has_unsent(connection: socket.socket) -> bool:
    """Whether the kernel still holds something that was written to a connection over TCP."""
    if IS_LINUX:
        return any(fcntl.ioctl(connection, _SIOCOUTQNSD, bytes(4)))
    return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE) > 0


def unacknowledged(connection: socket.socket) -> int:
    """Bytes that were written to a connection over TCP, and that the other side's kernel does not have yet."""
    if IS_LINUX:
        return int(struct.unpack("i", fcntl.ioctl(connection, _SIOCOUTQ, bytes(4)))[0])
    return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)


def unanswered_s(connection: socket.socket) -> float:
    """How old a connection over TCP is on which nothing was written yet, with its time in the backlog.

    Only Linux tells; elsewhere it is 0.
    """
    if not IS_LINUX:
        return 0.0
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_SENT.size)
    return int(_LAST_DATA_SENT.unpack(info)[0]) / 1000


def has_hung_up(connection: socket.socket) -> bool:
    """Whether the peer has closed its side, or the connection is broken."""
    watch = select.poll()
    watch.register(connection, HANGS_UP)
    return bool(watch.poll(0))


def ignore_callers(listening: socket.socket) -> None:
    """Let nobody else into the backlog, whom closing the socket would reset: their kernels call again in a second.

    Only Linux can; elsewhere nothing changes.
    """
    if not IS_LINUX:
        return
    program = array.array("B", b"".join(struct.pack("HBBI", *each) for each in _ALL_BUT_SYN))
    where = struct.pack("HP", len(_ALL_BUT_SYN), program.buffer_info()[0])
    with contextlib.suppress(OSError):  # a sandbox may forbid filters
        listening.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, where)


def connect_in(connection: socket.socket, directory: Path, name: str) -> None:
    """Connect to a unix socket, however long the path of its directory is. Raises OSError."""
    if IS_LINUX:
        handle = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            connection.connect(f"/proc/self/fd/{handle}/{name}")
        finally:
            os.close(handle)
        return
    import tempfile

    with tempfile.TemporaryDirectory(dir="/tmp") as short:
        Path(short, "to").symlink_to(directory.absolute())
        connection.connect(f"{short}/to/{name}")


def message_pair() -> tuple[socket.socket, socket.socket]:
    """Two ends for `send_message` and `receive_message`."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET if IS_LINUX else socket.SOCK_STREAM)


def send_message(end: socket.socket, data: bytes, handles: Sequence[int] = (), *, closes_them: bool = False) -> None:
    """Send a message with open files. Raises OSError.

    A Mac may lose a file on its way that the sender has closed: with `closes_them` it waits until they have come.
    """
    if IS_LINUX:
        socket.send_fds(end, [data], handles, NO_SIGNAL)
        return
    whole = _HEAD.pack(len(data), closes_them) + data
    sent = socket.send_fds(end, [whole], handles) if handles else 0
    if whole[sent:]:
        end.sendall(whole[sent:], NO_SIGNAL)
    if closes_them:
        _exactly(end, 1)


def receive_message(end: socket.socket, most_bytes: int, most_handles: int = 0) -> tuple[bytes, list[int]]:
    """The next message, empty where the other end is closed, and its files. Raises OSError, BlockingIOError."""
    data, handles, _, _ = socket.recv_fds(end, most_bytes if IS_LINUX else _HEAD.size, most_handles)
    for handle in handles:
        os.set_inheritable(handle, False)
    if data and not IS_LINUX:
        length, is_awaited = _HEAD.unpack(data + _exactly(end, _HEAD.size - len(data)))
        data = _exactly(end, length)
        if is_awaited:
            end.send(b"\0", NO_SIGNAL)
    return data, handles


def _exactly(end: socket.socket, count: int) -> bytes:
    data, coming = b"", select.poll()
    coming.register(end, select.POLLIN)
    while len(data) < count:
        if not coming.poll(_PATIENCE_S * 1000) or not (more := end.recv(count - len(data))):
            raise ConnectionResetError("the peer stopped sending in the middle of a message")
        data += more
    return data
