"""The authenticated connection between an executor and one of its workers.

Each side sends a random 32-byte nonce. A key for each direction is derived from the shared secret and both nonces. A
frame consists of its length, an HMAC of the length, its payload and an HMAC of the payload. The HMACs cover a sequence
number, so an attacker cannot replay, drop or insert frames. On a cluster that uses TLS, the socket is a
`TlsSocket` with a certificate that the executor derives from the secret.
"""

import contextlib
import hmac
import os
import socket
import time

from flurm.util.keepalive import enable_keepalive

_MAC_BYTES = 32
_NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""The program may have made SIGPIPE fatal, to work with `| head`."""


class ChannelError(OSError):
    """The other end of an executor's worker connection closed it or failed authentication."""


class WorkerChannel:
    """One end of an HMAC-authenticated connection between an executor and a worker.

    Construction performs a handshake within `timeout_s` or raises OSError. Later operations have no timeout.
    """

    def __init__(self, connection: socket.socket, secret: bytes, *, is_worker: bool, timeout_s: float) -> None:
        """Authenticate the peer of a connected socket with the executor's shared `secret`.

        `is_worker` says which end this is. `timeout_s` limits only this handshake. Raises OSError.
        """
        self._socket, self._deadline_s = connection, time.monotonic() + timeout_s
        self._sent = self._received = 0
        connection.settimeout(timeout_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        enable_keepalive(connection)
        connection.sendall(nonce := os.urandom(_MAC_BYTES), _NO_SIGNAL)
        peer_nonce = bytes(self._read_exactly(_MAC_BYTES))
        self._send_key = hmac.digest(secret, bytes([is_worker]) + nonce + peer_nonce, "sha256")
        self._receive_key = hmac.digest(secret, bytes([not is_worker]) + peer_nonce + nonce, "sha256")
        self.send(b"")
        self.receive()
        self._deadline_s = 0.0
        connection.settimeout(None)

    def send(self, *frames: bytes) -> None:
        """Send one or more authenticated frames. Raises OSError."""
        parts = []
        for frame in frames:
            length = len(frame).to_bytes(8)
            parts += [
                length,
                _compute_mac(self._send_key, self._sent, length),
                frame,
                _compute_mac(self._send_key, self._sent + 1, frame),
            ]
            self._sent += 2
        self._socket.sendall(b"".join(parts), _NO_SIGNAL)

    def receive(self) -> memoryview:
        """Receive and verify the next frame. Raises OSError."""
        return self._read_verified(int.from_bytes(self._read_verified(8)))

    def is_closed(self) -> bool:
        """Return whether the peer is known to have disconnected, without blocking or consuming data."""
        try:
            return not self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    def disconnect(self) -> None:
        """Shut down the connection for all threads and processes that share this end."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _read_verified(self, length: int) -> memoryview:
        """Read `length` bytes and verify their HMAC. Raises ChannelError."""
        data = self._read_exactly(length + _MAC_BYTES)
        if not hmac.compare_digest(data[length:], _compute_mac(self._receive_key, self._received, data[:length])):
            raise ChannelError("message authentication failed: the peer does not know the secret of this executor")
        self._received += 1
        return data[:length]

    def _read_exactly(self, length: int) -> memoryview:
        """Read exactly `length` unverified bytes from the socket; raise ChannelError if it closes first."""
        buffer = remaining = memoryview(bytearray(length))
        while remaining:
            if self._deadline_s:
                self._socket.settimeout(max(self._deadline_s - time.monotonic(), 0.001))
            if not (count := self._socket.recv_into(remaining)):
                raise ChannelError("the connection between the executor and its worker was closed")
            remaining = remaining[count:]
        return buffer


def _compute_mac(key: bytes, sequence: int, data: bytes | memoryview) -> bytes:
    """Return the HMAC-SHA256 of a sequence number and data."""
    mac = hmac.new(key, sequence.to_bytes(8), "sha256")
    mac.update(data)
    return mac.digest()
