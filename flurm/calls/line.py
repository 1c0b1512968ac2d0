"""The connection between a program and one of its workers: frames that only who knows the secret can have made.

Each side sends 32 bytes by chance; the secret and both give a key for each direction. A frame is its length, a seal on
that, its bytes, and a seal on those. Seals cover the frame's number, so nothing can be played again, left out, or put
in by somebody in between. Frames are not encrypted.
"""

from __future__ import annotations

import contextlib
import hmac
import os
import socket
import time

from flurm.keepalive import keep_alive

__all__ = ["Broken", "Line"]

_SEAL = 32
_NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""A program may have SIGPIPE end it, for the sake of `| head`."""


class Broken(OSError):
    """The other side has hung up, or does not know the secret."""


class Line:
    """One end. Making it exchanges a first frame, within `patience_s`; afterwards nothing times out. Raises OSError."""

    def __init__(self, connection: socket.socket, secret: bytes, *, is_worker: bool, patience_s: float) -> None:
        self._socket, self._until_s = connection, time.monotonic() + patience_s
        self._sent = self._received = 0
        connection.settimeout(patience_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(connection)
        connection.sendall(ours := os.urandom(_SEAL), _NO_SIGNAL)
        theirs = bytes(self._read(_SEAL))
        self._own_key = hmac.digest(secret, bytes([is_worker]) + ours + theirs, "sha256")
        self._their_key = hmac.digest(secret, bytes([not is_worker]) + theirs + ours, "sha256")
        self.send(b"")
        self.receive()
        self._until_s = 0.0
        connection.settimeout(None)

    def send(self, *frames: bytes) -> None:
        """Raises OSError."""
        parts = []
        for frame in frames:
            length = len(frame).to_bytes(8)
            parts += [
                length,
                _seal(self._own_key, self._sent, length),
                frame,
                _seal(self._own_key, self._sent + 1, frame),
            ]
            self._sent += 2
        self._socket.sendall(b"".join(parts), _NO_SIGNAL)

    def receive(self) -> memoryview:
        """The next frame. Raises OSError."""
        return self._sealed(int.from_bytes(self._sealed(8)))

    def is_closed(self) -> bool:
        """Whether the other side is known to be gone. Nothing is read, and nothing waited for."""
        try:
            return not self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    def hang_up(self) -> None:
        """End it, for all threads and processes that have this end."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _sealed(self, length: int) -> memoryview:
        read = self._read(length + _SEAL)
        if not hmac.compare_digest(read[length:], _seal(self._their_key, self._received, read[:length])):
            raise Broken("message authentication failed: the peer does not know the secret of this executor")
        self._received += 1
        return read[:length]

    def _read(self, length: int) -> memoryview:
        whole = rest = memoryview(bytearray(length))
        while rest:
            if self._until_s:
                self._socket.settimeout(max(self._until_s - time.monotonic(), 0.001))
            if not (count := self._socket.recv_into(rest)):
                raise Broken("the connection between the executor and its worker was closed")
            rest = rest[count:]
        return whole


def _seal(key: bytes, number: int, data: bytes | memoryview) -> bytes:
    seal = hmac.new(key, number.to_bytes(8), "sha256")
    seal.update(data)
    return seal.digest()
