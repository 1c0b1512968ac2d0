"""The blocking Slurm RPC client that daemons and commands use: one request and one reply per connection."""

from __future__ import annotations

import contextlib
import selectors
import socket
import time
from collections.abc import Iterable
from typing import NamedTuple

from flurm.net.hosts import ServerCheck, connect_any, resolve_host
from flurm.portable.sockets import NO_SIGNAL
from protocol.auth.identity import FrameSigner
from protocol.auth.munge import ANY
from protocol.codec import decode_body
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.frame import Frame, FrameReader, decode_frame
from protocol.schema import Record

DEFAULT_TIMEOUT_S = 10.0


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

    def __init__(self, address: tuple[str, int], connection: socket.socket, deadline_s: float) -> None:
        """Take over the connection to `address`, on which the response is due by a monotonic deadline."""
        self.address, self.connection, self.deadline_s = address, connection, deadline_s

    def result(self, limit: int = 1 << 30) -> RpcResponse:
        """Wait for a response of at most `limit` bytes and close. Raises UnreachableError or ProtocolError."""
        try:
            with contextlib.closing(self):
                data = receive(self.connection, self.deadline_s, limit)
        except OSError as error:
            raise UnreachableError(f"{self.address[0]}:{self.address[1]}: {error}") from error
        return decode_response(data, self.address)

    def close(self) -> None:
        """Close the connection."""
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
) -> RpcResponse:
    """Sign and send a Slurm RPC that only `restrict_uid` can authenticate, and wait for the response.

    `timeout_s` covers everything except DNS. `connect_s` limits the connection attempt and defaults to `timeout_s`.
    `limit` is the maximum response size in bytes, and `check` may reject the server before anything is sent.

    Raises UnreachableError if there is no response, NoResponseError if the peer closes instead, and ProtocolError if
    the response frame is malformed.
    """
    request = make_request(msg_type, record, version, signer, time.time(), restrict_uid=restrict_uid)
    return send(address, request, timeout_s=timeout_s, connect_s=connect_s, limit=limit, check=check)


def send(
    address: tuple[str, int],
    request: bytes,
    *,
    timeout_s: float = DEFAULT_TIMEOUT_S,
    connect_s: float | None = None,
    limit: int = 1 << 30,
    check: ServerCheck | None = None,
) -> RpcResponse:
    """Send an already encoded Slurm RPC on a new connection and wait for the response.

    `timeout_s` covers everything except DNS, and `connect_s` limits the connection attempt. `limit` is the maximum
    response size in bytes, and `check` may reject the server before anything is sent. Raises UnreachableError if there
    is no response, or ProtocolError if its frame is malformed.
    """
    return start_request(address, request, timeout_s=timeout_s, connect_s=connect_s, check=check).result(limit)


def start_request(
    address: tuple[str, int],
    request: bytes,
    *,
    timeout_s: float,
    connect_s: float | None = None,
    check: ServerCheck | None = None,
) -> PendingRpc:
    """Send a request as `send` does, but return without waiting for the response. Raises UnreachableError."""
    peer = f"{address[0]}:{address[1]}"
    connect_timeout_s = timeout_s if connect_s is None else min(connect_s, timeout_s)
    try:
        addresses = resolve_host(address[0])
        deadline_s = time.monotonic() + timeout_s
        connection = connect_any(addresses, address[1], connect_timeout_s, check)
    except ConnectionRefusedError as error:
        raise PortClosedError(f"{peer}: {error}") from error
    except OSError as error:
        raise NotConnectedError(f"{peer}: {error}") from error
    try:
        connection.settimeout(timeout_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(request, NO_SIGNAL)
    except OSError as error:
        connection.close()
        raise UnreachableError(f"{peer}: {error}") from error
    return PendingRpc(address, connection, deadline_s)


def decode_response(data: bytes | None, address: tuple[str, int]) -> RpcResponse:
    """Decode a Slurm RPC response from `address`. A body that cannot be decoded becomes None.

    Raises NoResponseError if `data` is None, or ProtocolError if the frame is malformed.
    """
    if data is None:
        raise NoResponseError(f"{address[0]}:{address[1]}: closed without an answer")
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
    reader = FrameReader(limit)
    while (frame := reader.next_frame()) is None:
        remaining_s = deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out waiting for a reply")
        connection.settimeout(remaining_s)
        data = connection.recv(min(max(reader.missing_bytes, 65_536), 1 << 20))
        if not data:
            return None
        reader.feed(data)
    return frame
