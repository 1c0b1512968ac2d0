"""Portable socket helpers: peer credentials, TCP state, and pairs that carry messages with descriptors.

The pairs use SOCK_SEQPACKET on Linux and length-prefixed messages on a stream elsewhere.
"""

import array
import contextlib
import errno
import fcntl
import os
import select
import socket
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from flurm.portable import IS_LINUX

MAX_SOCKET_PATH_BYTES = 107 if IS_LINUX else 103
"""The maximum length of a Unix socket's path."""
NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""The send flag that suppresses SIGPIPE if the peer is gone."""
POLL_HANGUP = select.POLLRDHUP if IS_LINUX else select.POLLHUP
"""The poll event for a peer that has closed its side."""

_MAX_CHUNK_BYTES = 1 << 24
_UCRED, _XUCRED = struct.Struct("iII"), struct.Struct("IIh16I")
_SOL_LOCAL, _LOCAL_PEERCRED, _LOCAL_PEERPID = 0, 1, 2
_SIOCOUTQ, _SIOCOUTQNSD, _SO_NWRITE = 0x5411, 0x894B, 0x1024
_LAST_DATA_SENT = struct.Struct("44xI")
"""The TCP_INFO field with the milliseconds since data was last sent, or since the connection was made."""
_HEADER = struct.Struct("I?")
"""A message's length, and whether the sender waits for an acknowledgement."""
_TIMEOUT_S = 30.0
_SO_ATTACH_FILTER, _SO_DETACH_FILTER = 26, 27
_ALL_BUT_SYN = ((0x30, 0, 0, 13), (0x45, 0, 1, 0x02), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFFFFFF))
"""A classic BPF filter that loads a TCP segment's flags, drops it if SYN is set, and accepts it otherwise."""


class UnixSocket(Protocol):
    """An object with `getsockopt`: a socket or asyncio's wrapper for one."""

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes:
        """Return up to `size` bytes of a socket option's value, like `socket.socket.getsockopt`."""
        ...


def get_peer_ids(connection: UnixSocket) -> tuple[int, int, int]:
    """Return the (pid, uid, gid) of a Unix socket's peer, as recorded by the kernel. Raises OSError."""
    if IS_LINUX:
        pid, uid, gid = _UCRED.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
        return pid, uid, gid
    _, uid, _, gid, *_ = _XUCRED.unpack(connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
    pid = 0
    with contextlib.suppress(OSError):  # The peer has already exited.
        (pid,) = struct.unpack("i", connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID, 4))
    return pid, uid, gid


def has_unsent(connection: socket.socket) -> bool:
    """Return whether the kernel still has unsent data for a TCP connection."""
    if IS_LINUX:
        return any(fcntl.ioctl(connection, _SIOCOUTQNSD, bytes(4)))
    return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE) > 0


def unacknowledged_bytes(connection: socket.socket) -> int:
    """Return the number of bytes written to a TCP connection that the peer has not acknowledged."""
    if IS_LINUX:
        return int(struct.unpack("i", fcntl.ioctl(connection, _SIOCOUTQ, bytes(4)))[0])
    return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)


def connection_age_s(connection: socket.socket) -> float:
    """Return the age of a TCP connection on which nothing has been sent, including its time in the backlog.

    Return 0 outside Linux.
    """
    if not IS_LINUX:
        return 0.0
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_SENT.size)
    return int(_LAST_DATA_SENT.unpack(info)[0]) / 1000


def has_hung_up(connection: socket.socket) -> bool:
    """Return whether the peer has closed its side or the connection is broken."""
    poller = select.poll()
    poller.register(connection, POLL_HANGUP)
    return bool(poller.poll(0))


def drop_new_connections(listener: socket.socket) -> None:
    """Drop new SYNs on a listening socket, so that clients retry instead of being reset when it closes.

    Their kernels retry after a second. Does nothing outside Linux.
    """
    if not IS_LINUX:
        return
    program = array.array("B", b"".join(struct.pack("HBBI", *instruction) for instruction in _ALL_BUT_SYN))
    filter_program = struct.pack("HP", len(_ALL_BUT_SYN), program.buffer_info()[0])
    with contextlib.suppress(OSError):  # A sandbox may forbid socket filters.
        listener.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, filter_program)


def admit_new_connections(listener: socket.socket) -> None:
    """Undo `drop_new_connections`, if it was called for this socket."""
    if IS_LINUX:
        with contextlib.suppress(OSError):
            listener.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)


def connect_unix(connection: socket.socket, directory: Path, name: str) -> None:
    """Connect to a Unix socket in a directory whose path may exceed the length limit. Raises OSError."""
    if IS_LINUX:
        fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            connection.connect(f"/proc/self/fd/{fd}/{name}")
        finally:
            os.close(fd)
        return
    import tempfile

    with tempfile.TemporaryDirectory(dir="/tmp") as short_dir:
        Path(short_dir, "to").symlink_to(directory.absolute())
        connection.connect(f"{short_dir}/to/{name}")


def message_pair() -> tuple[socket.socket, socket.socket]:
    """Return a socket pair for `send_message` and `receive_message`."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET if IS_LINUX else socket.SOCK_STREAM)


def send_message(sock: socket.socket, data: bytes, fds: Sequence[int] = (), *, will_close_fds: bool = False) -> None:
    """Send one message with file descriptors. Raises OSError.

    macOS can lose a descriptor that the sender closes in transit, so `will_close_fds` waits there until it has arrived.
    """
    if IS_LINUX:
        socket.send_fds(sock, [data], fds, NO_SIGNAL)
        return
    frame = _HEADER.pack(len(data), will_close_fds) + data
    sent = socket.send_fds(sock, [frame], fds) if fds else 0
    if frame[sent:]:
        sock.sendall(frame[sent:], NO_SIGNAL)
    if will_close_fds:
        _poll_and_receive(sock, 1)


def receive_message(sock: socket.socket, max_bytes: int, max_fds: int = 0) -> tuple[bytes, list[int]]:
    """Return the next message and its file descriptors. The message is empty at EOF.

    Raises OSError, including BlockingIOError.
    """
    data, fds, _, _ = socket.recv_fds(sock, max_bytes if IS_LINUX else _HEADER.size, max_fds)
    for fd in fds:
        os.set_inheritable(fd, False)
    if data and not IS_LINUX:
        length, needs_ack = _HEADER.unpack(data + _poll_and_receive(sock, _HEADER.size - len(data)))
        data = _poll_and_receive(sock, length)
        if needs_ack:
            sock.send(b"\0", NO_SIGNAL)
    return data, fds


def receive_exactly(sock: socket.socket, size: int, eof_message: str, flags: int = 0) -> bytes:
    """Wait for `size` bytes. Raises OSError, or ConnectionResetError with `eof_message` if the peer closes first."""
    chunks = []
    while size:
        if not (chunk := sock.recv(min(size, _MAX_CHUNK_BYTES), flags)):
            raise ConnectionResetError(errno.ECONNRESET, eof_message)
        chunks.append(chunk)
        size -= len(chunk)
    return b"".join(chunks)


def _poll_and_receive(sock: socket.socket, count: int) -> bytes:
    """Wait for and return `count` bytes, even on a non-blocking socket.

    Raises ConnectionResetError if the peer closes or sends nothing for 30 seconds.
    """
    data, poller = b"", select.poll()
    poller.register(sock, select.POLLIN)
    while len(data) < count:
        if not poller.poll(_TIMEOUT_S * 1000) or not (chunk := sock.recv(count - len(data))):
            raise ConnectionResetError("the peer stopped sending in the middle of a message")
        data += chunk
    return data
