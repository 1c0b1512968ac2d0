"""One request, one reply: how daemons and commands call each other on the Slurm wire."""

from __future__ import annotations

import contextlib
import socket
import time
from typing import NamedTuple

from flurm.net.hosts import ServerCheck, addresses_of, connected
from flurm.portable.sockets import NO_SIGNAL
from protocol.auth import ANY, FrameSigner
from protocol.codec import decode_body
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.frame import Frame, FrameReader, decode_frame
from protocol.schema import Record

DEFAULT_TIMEOUT_S = 10.0


class Unreachable(Exception):
    """The peer did not take the request or did not answer it."""


class NotConnected(Unreachable):
    """The peer has certainly not seen the request."""


class NobodyListens(NotConnected):
    """The peer's host has refused the connection."""


class NoAnswer(Unreachable):
    """The peer took the request and closed the connection without a byte."""


class TooLarge(Unreachable):
    """The request was getting through, but so slowly that the peer has not waited for its end."""


class Answer(NamedTuple):
    """A reply: its frame and its decoded body."""

    frame: Frame
    msg_type: int
    body: Record | None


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
) -> Answer:
    """Send a request, for a peer that runs as `restrict_uid` alone, and wait for its reply.

    `timeout_s` counts for all of it but the name service, `connect_s` for the peer to take the connection (None: all
    of the time). Raises Unreachable when there is no reply, NoAnswer when the peer closes instead, ProtocolError when
    it is broken.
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
) -> Answer:
    """As `call`, for a request that is a complete frame already."""
    where = f"{address[0]}:{address[1]}"
    patience_s = timeout_s if connect_s is None else min(connect_s, timeout_s)
    try:
        found = addresses_of(address[0])
        deadline_s = time.monotonic() + timeout_s
        connection = connected(found, address[1], patience_s, check)
    except ConnectionRefusedError as error:
        raise NobodyListens(f"{where}: {error}") from error
    except OSError as error:
        raise NotConnected(f"{where}: {error}") from error
    try:
        with contextlib.closing(connection):
            connection.settimeout(timeout_s)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(request, NO_SIGNAL)
            data = receive(connection, deadline_s, limit)
    except OSError as error:
        raise Unreachable(f"{where}: {error}") from error
    return answer_of(data, address)


def answer_of(data: bytes | None, address: tuple[str, int]) -> Answer:
    """Read the frame that a peer has sent, None where it closed instead. Raises NoAnswer, ProtocolError."""
    if data is None:
        raise NoAnswer(f"{address[0]}:{address[1]}: closed without an answer")
    frame = decode_frame(data)
    try:
        body = decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
    except ProtocolError:
        body = None
    return Answer(frame, frame.msg_type, body)


def receive(connection: socket.socket, deadline_s: float, limit: int) -> bytes | None:
    """The next frame; None where the peer closes before its end. Raises OSError, ProtocolError."""
    reader = FrameReader(limit)
    while (frame := reader.next_frame()) is None:
        left_s = deadline_s - time.monotonic()
        if left_s <= 0:
            raise TimeoutError("timed out waiting for a reply")
        connection.settimeout(left_s)
        data = connection.recv(min(max(reader.missing, 65_536), 1 << 20))
        if not data:
            return None
        reader.feed(data)
    return frame
