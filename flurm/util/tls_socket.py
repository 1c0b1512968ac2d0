"""TLS 1.3 on a connected socket, for code that was written for plain sockets.

`ssl.SSLSocket` refuses flags, `sendmsg` and `dup`, raises errors of its own when it would block, and cannot be read and
written by two threads. `TlsSocket` has none of these limits, because it does its own I/O around a `Session`.

Neither side sends a close_notify or a session ticket. The end of a stream is TCP's, so half-closing and polling for a
hangup work as they do without TLS. Each protocol on top detects truncation by its own framing.

A program without a host's certificate makes one for itself. Its peers accept it by its SHA-256 digest, the *pin*, which
they have learned over a connection that the cluster's CA protects.
"""

import contextlib
import functools
import hashlib
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any, Self

_RECORD_BYTES = 1 << 14
POLLED_READ_BYTES = 2 * _RECORD_BYTES
"""A `recv` of at least this size leaves no decrypted data behind, of which `poll` would know nothing."""
_SEND_BYTES = 1 << 18
_NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)


class Session:
    """One end of a TLS connection, without I/O. Thread-safe. Methods raise OSError.

    PermissionError means that the peer's certificate was rejected.
    """

    def __init__(self, context: ssl.SSLContext, verify: Callable[[ssl.SSLObject], None] | None = None) -> None:
        """Start a session. A client has `verify`, which raises OSError to reject the server."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=verify is None)
        self._verify, self._lock = verify, threading.Lock()
        self.is_established = False
        self._bytes_without_content = 0

    def shake_hands(self, received: bytes) -> bytes:
        """Continue the handshake with the peer's data, and return the data to send."""
        self._incoming.write(received)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLCertVerificationError as error:
            raise PermissionError(f"the peer's TLS certificate is not trusted: {error.verify_message}") from error
        else:
            if self._verify is not None:
                self._verify(self._tls)
            self.is_established = True
        return self._outgoing.read()

    def decrypt(self, received: bytes) -> bytes:
        """Return the content of the records that `received` completes."""
        parts = []
        with self._lock, contextlib.suppress(ssl.SSLWantReadError):
            self._incoming.write(received)
            while self._incoming.pending and (part := self._tls.read(_RECORD_BYTES)):
                parts.append(part)
            if self._incoming.pending:
                raise ConnectionResetError("the peer sent data after the end of its TLS session")
        self._bytes_without_content = 0 if parts else self._bytes_without_content + len(received)
        if self._bytes_without_content > 2 * _RECORD_BYTES:  # They would keep the reader busy for ever.
            raise ConnectionResetError("the peer sends TLS records without content")
        return b"".join(parts)

    def encrypt(self, data: bytes) -> bytes:
        """Return the records that carry `data`."""
        if not self.is_established:
            raise ConnectionError("the TLS handshake is incomplete")
        with self._lock:
            self._tls.write(data)
            return self._outgoing.read()


class TlsSocket(socket.socket):
    """A socket that encrypts what it sends and decrypts what it receives, with the timeouts and errors of a plain one.

    After `send` has raised BlockingIOError, the next call must start with the same data.
    """

    def __init__(self, plain: socket.socket, session: Session) -> None:
        """Take over the descriptor and the timeout of a connected socket."""
        timeout_s = plain.gettimeout()
        super().__init__(plain.family, plain.type, plain.proto, plain.detach())
        self.settimeout(timeout_s)
        self.session = session
        self._received, self._unsent = b"", bytearray()
        self._unreported_bytes = 0
        """The length of the data that `send` has encrypted, but not yet counted in a result."""
        self._send_lock = threading.Lock()

    def handshake(self) -> Self:
        """Complete the handshake and return this socket. Call it again after BlockingIOError. Raises OSError."""
        self.advance_handshake(b"")
        while not self.session.is_established:
            if not (data := super().recv(_RECORD_BYTES)):
                raise ConnectionResetError("the peer closed the connection during the TLS handshake")
            self.advance_handshake(data)
        return self

    def advance_handshake(self, received: bytes) -> None:
        """Continue the handshake with data that was read from the descriptor. Raises OSError."""
        reply = self.session.shake_hands(received)
        if reply and super().send(reply, _NO_SIGNAL) != len(reply):  # The buffer of a new socket is far larger.
            raise ConnectionError("cannot send the TLS handshake")
        if self.session.is_established:
            self._received += self.session.decrypt(b"")

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Receive up to `size` bytes. With MSG_PEEK, the result only shows whether the stream has ended."""
        if flags & socket.MSG_PEEK:
            return self._received[:size] or super().recv(size, flags)
        while not self._received:
            if not (data := super().recv(max(size - _RECORD_BYTES, _RECORD_BYTES), flags)):
                return b""
            if self.session.is_established:
                self._received = self.session.decrypt(data)
            else:
                self.advance_handshake(data)
        data, self._received = self._received[:size], self._received[size:]
        return data

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Receive into a buffer, and return the number of bytes."""
        data = self.recv(min(nbytes or len(buffer), _SEND_BYTES), flags)
        buffer[: len(data)] = data
        return len(data)

    def queue(self, data: bytes) -> bytes:
        """Encrypt data that will precede whatever is sent next, and return its records."""
        records = self.session.encrypt(data)
        self._unsent += records
        return records

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send the start of `data`, and return its length."""
        with self._send_lock:
            if data and not self._unreported_bytes:
                self.queue(data[:_SEND_BYTES])
                self._unreported_bytes = min(len(data), _SEND_BYTES)
            while self._unsent:
                del self._unsent[: super().send(self._unsent, flags | _NO_SIGNAL)]
            count = min(self._unreported_bytes, len(data))
            self._unreported_bytes -= count
            return count

    def sendmsg(self, buffers: Iterable[Any], ancdata: Any = (), flags: int = 0, address: Any = None, /) -> int:
        """Send the start of the joined buffers, and return its length."""
        start = bytearray()
        for buffer in buffers:
            start += buffer[: _SEND_BYTES - len(start)]
        return self.send(start, flags)

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        """Send all of `data` within the socket's timeout."""
        unsent, timeout_s, start_s = memoryview(data), self.gettimeout(), time.monotonic()
        while unsent := unsent[self.send(unsent, flags) :]:
            if timeout_s and time.monotonic() - start_s > timeout_s:
                raise TimeoutError("timed out")

    def dup(self) -> TlsSocket:
        """Return a socket that continues the session, and stays open when this one is closed."""
        duplicate = TlsSocket(socket.socket(fileno=os.dup(self.fileno())), self.session)
        duplicate.settimeout(self.gettimeout())
        duplicate._received, self._received = self._received, b""
        return duplicate


def starts_handshake(data: bytes) -> bool:
    """Return whether a connection's first bytes are a ClientHello. No frame of Slurm's starts like one."""
    return data[:3] == b"\x16\x03\x01" and data[5:6] == b"\x01"


def accept_tls(connection: socket.socket, context: ssl.SSLContext | None) -> socket.socket:
    """Wait for a client's first bytes, and return a TlsSocket if they start TLS, or else `connection`.

    The caller closes the result. Raises OSError.
    """
    if context is None or not starts_handshake(connection.recv(6, socket.MSG_PEEK)):
        return connection
    with contextlib.ExitStack() as on_failure:
        secured = on_failure.enter_context(TlsSocket(connection, Session(context))).handshake()
        on_failure.pop_all()
    return secured


def server_context(certificate_path: str, key_path: str | None = None) -> ssl.SSLContext:
    """Return the context of a server that asks for no certificate. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
    context.load_cert_chain(certificate_path, key_path, password=lambda: "")
    return context


def client_context(authorities: str | None) -> ssl.SSLContext:
    """Return a context that trusts only the CAs in a PEM text. With None, the session must check a pin."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version, context.check_hostname = ssl.TLSVersion.TLSv1_3, False
    if authorities is None:
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authorities)
    return context


def pin_of(identity: str) -> str:
    """Return the pin of a PEM text that starts with a certificate."""
    certificate = identity.partition(ssl.PEM_FOOTER)[0] + ssl.PEM_FOOTER
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()


def pinned_session(pin: str) -> Session:
    """Start a client's session that accepts only the certificate with this pin."""

    def verify(tls: ssl.SSLObject) -> None:
        """Reject any other certificate."""
        if hashlib.sha256(tls.getpeercert(binary_form=True) or b"").hexdigest() != pin:
            raise PermissionError("another program listens on this port: its TLS certificate is not the expected one")

    return Session(_pinned_context(), verify)


@functools.cache
def _pinned_context() -> ssl.SSLContext:
    return client_context(None)
