"""The blocking Slurm RPC client that daemons and commands use.

A plain connection carries one request and one reply. On a joined cluster, requests to other hosts use TLS and reuse
their connections, as `flurm.net.transport` decides.
"""

import contextlib
import selectors
import socket
import sys
import time
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from typing import NamedTuple

from flurm.net import transport as transports
from flurm.net.hosts import ServerCheck, connect_any, resolve_host
from flurm.net.transport import Transport
from flurm.portable.sockets import NO_SIGNAL
from protocol.auth.identity import FrameSigner
from protocol.auth.munge import ANY
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.frame import Frame, FrameReader, decode_frame, locate_body
from protocol.schema import Record

DEFAULT_TIMEOUT_S = 10.0
DOWN_NODE_CONNECT_S = 0.5
"""How long a request for files waits for a connection to a node that the controller has marked as down."""
REUSE_TIMEOUT_S = 0.25
"""How long a peer has to confirm an idle connection before a new one is opened."""

_are_listings_lazy = ContextVar("are_listings_lazy", default=False)


class UnreachableError(Exception):
    """The target of a Slurm RPC did not accept the request or did not respond to it."""


class NotConnectedError(UnreachableError):
    """No connection was established, so the peer certainly did not receive the request."""


class PortClosedError(NotConnectedError):
    """The peer's host refused the connection."""


class NoResponseError(UnreachableError):
    """The peer accepted the request and closed the connection without responding."""


class SlowUploadError(UnreachableError):
    """A large request was being sent so slowly that the peer closed the connection before it was complete."""


class RpcResponse(NamedTuple):
    """A response frame with its message type and decoded body."""

    frame: Frame
    msg_type: int
    body: Record | None


class PendingRpc:
    """A Slurm RPC that was sent and whose response has not been read."""

    def __init__(
        self, address: tuple[str, int], connection: socket.socket, deadline_s: float, transport: Transport
    ) -> None:
        """Take over the connection to `address`, on which the response is due by a monotonic deadline."""
        self.address, self.connection, self.deadline_s = address, connection, deadline_s
        self._transport, self._is_released = transport, False

    def result(self, limit: int = 1 << 30) -> RpcResponse:
        """Wait for a response of at most `limit` bytes and close. Raises UnreachableError or ProtocolError."""
        reader = FrameReader(limit)
        try:
            with contextlib.closing(self):
                data = final = _receive(self.connection, self.deadline_s, reader)
                if data == b"":  # This is `protocol.tls_streams.PROVISIONAL`.
                    provisional = _receive(self.connection, self.deadline_s, reader)
                    data = (final := _receive(self.connection, self.deadline_s, reader)) or provisional
                if final and not reader.buffered_bytes:
                    self._is_released = True
                    self._transport.release(self.connection)
        except OSError as error:
            raise UnreachableError(f"{self.address[0]}:{self.address[1]}: {error}") from error
        return decode_response(data, self.address)

    def close(self) -> None:
        """Close the connection, unless it was kept for another request."""
        if not self._is_released:
            self.connection.close()


def first_readable(requests: Iterable[PendingRpc], timeout_s: float) -> PendingRpc | None:
    """Wait for the peer of any request to respond or hang up, and return that request, or None on a timeout."""
    with selectors.DefaultSelector() as selector:
        for request in requests:
            selector.register(request.connection, selectors.EVENT_READ, request)
        return next((key.data for key, _ in selector.select(timeout_s)), None)


def call(
    address: tuple[str, int],
    msg_type: int,
    record: Record | None,
    *,
    version: int,
    signer: FrameSigner,
    restrict_uid: int = ANY,
    timeout_s: float = DEFAULT_TIMEOUT_S,
    connect_s: float | None = None,
    limit: int = 1 << 30,
    check: ServerCheck | None = None,
    transport: Transport | None = None,
) -> RpcResponse:
    """Sign and send a Slurm RPC that only `restrict_uid` can authenticate, and wait for the response.

    `timeout_s` covers everything except DNS. `connect_s` limits the connection attempt and defaults to `timeout_s`.
    `limit` is the maximum response size in bytes, and `check` may reject the server before anything is sent.
    `transport` defaults to the daemon's way to the other daemons of its cluster.

    Raises UnreachableError if there is no response, NoResponseError if the peer closes instead, and ProtocolError if
    the response frame is malformed.
    """
    request = make_request(msg_type, record, version, signer, time.time(), restrict_uid=restrict_uid)
    return send(
        address, request, timeout_s=timeout_s, connect_s=connect_s, limit=limit, check=check, transport=transport
    )


def send(
    address: tuple[str, int],
    request: bytes,
    *,
    timeout_s: float = DEFAULT_TIMEOUT_S,
    connect_s: float | None = None,
    limit: int = 1 << 30,
    check: ServerCheck | None = None,
    transport: Transport | None = None,
) -> RpcResponse:
    """Send an already encoded Slurm RPC and wait for the response. The options and errors are those of `call`."""
    pending = start_request(
        address, request, timeout_s=timeout_s, connect_s=connect_s, check=check, transport=transport
    )
    return pending.result(limit)


def start_request(
    address: tuple[str, int],
    request: bytes,
    *,
    timeout_s: float,
    connect_s: float | None = None,
    handshake_s: float | None = None,
    check: ServerCheck | None = None,
    transport: Transport | None = None,
) -> PendingRpc:
    """Send a request as `send` does, but return without waiting for the response. Raises UnreachableError.

    `handshake_s` limits a TLS handshake, which needs the peer's process to run, and defaults to `timeout_s`.
    """
    sys.audit("flurm.rpc", request)  # See flurm.cli.warm.effects.
    peer, transport = f"{address[0]}:{address[1]}", transport or transports.default
    connect_timeout_s = timeout_s if connect_s is None else min(connect_s, timeout_s)
    try:
        addresses = resolve_host(address[0])
        deadline_s = time.monotonic() + timeout_s
        connection = _reuse(address, transport, min(REUSE_TIMEOUT_S, connect_timeout_s / 4)) or secure(
            connect_any(addresses, address[1], connect_timeout_s, check), address, transport, handshake_s or timeout_s
        )
    except ConnectionRefusedError as error:
        raise PortClosedError(f"{peer}: {error}") from error
    except OSError as error:
        raise NotConnectedError(f"{peer}: {error}") from error
    try:
        connection.settimeout(timeout_s)
        connection.sendall(request, NO_SIGNAL)
    except OSError as error:
        connection.close()
        raise UnreachableError(f"{peer}: {error}") from error
    return PendingRpc(address, connection, deadline_s, transport)


def secure(
    connection: socket.socket, address: tuple[str, int], transport: Transport, timeout_s: float
) -> socket.socket:
    """Return a new connection, with TLS if `transport` requires it. Raises OSError after closing the connection."""
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if (secured := transport.secure(connection, address)) is not None:
            connection = secured
            secured.settimeout(timeout_s)
            secured.handshake()
    except BaseException:
        connection.close()
        raise
    return connection


def _reuse(address: tuple[str, int], transport: Transport, timeout_s: float) -> socket.socket | None:
    """Return an idle connection that the peer has confirmed, or None."""
    if (connection := transport.take_idle(address)) is None:
        return None
    try:
        connection.settimeout(timeout_s)
        return connection.handshake()
    except OSError:
        connection.close()
        return None


@contextlib.contextmanager
def lazy_job_listings() -> Iterator[None]:
    """Within this block and thread, return each job listing as `protocol.job_listing.decode_lazily` does."""
    token = _are_listings_lazy.set(True)
    try:
        yield
    finally:
        _are_listings_lazy.reset(token)


def decode_response(data: bytes | None, address: tuple[str, int]) -> RpcResponse:
    """Decode a Slurm RPC response from `address`. A body that cannot be decoded becomes None.

    Raises NoResponseError if `data` is None, or ProtocolError if the frame is malformed.
    """
    if data is None:
        raise NoResponseError(f"{address[0]}:{address[1]}: closed without an answer")
    if _are_listings_lazy.get():
        from protocol.job_listing import decode_lazily  # Most commands list no jobs.

        frame, offset = locate_body(data)
        if frame.msg_type == MessageType.RESPONSE_JOB_INFO:
            return RpcResponse(frame, frame.msg_type, decode_lazily(data, offset, frame.version))
    frame = decode_frame(data)
    try:
        body = decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
    except ProtocolError:
        body = None
    return RpcResponse(frame, frame.msg_type, body)


def receive(connection: socket.socket, deadline_s: float, limit: int) -> bytes | None:
    """Read one Slurm message of at most `limit` bytes by a monotonic deadline.

    Return None if the peer closes first. Raises OSError or ProtocolError.
    """
    return _receive(connection, deadline_s, FrameReader(limit))


def _receive(connection: socket.socket, deadline_s: float, reader: FrameReader) -> bytes | None:
    def receive_some(size: int) -> bytes:
        remaining_s = deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out waiting for a reply")
        connection.settimeout(remaining_s)
        return connection.recv(size)

    return reader.read_frame(receive_some)
