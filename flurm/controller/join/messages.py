"""The join protocol: one JSON line from the node, then one from the controller, over TLS."""

from __future__ import annotations

import ssl
import time

import msgspec

MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES = 64 << 10, 32 << 20
"""Line length limits. Requests are unauthenticated, whereas a response carries the whole key."""


class JoinRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A node's request for the MUNGE key. Retries with the same `attempt` ID count as one use of the token."""

    token: str
    node: str
    attempt: str


class JoinResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """A controller's answer to a joining node: the MUNGE key or an error.

    With `retry`, another controller or a later attempt may succeed.
    """

    munge_key: bytes = b""
    error: str = ""
    retry: bool = msgspec.field(default=False, name="again")


class MessageTooLongError(Exception):
    """A message between a joining node and a controller exceeds the length limit."""


def send(connection: ssl.SSLSocket, message: JoinRequest | JoinResponse) -> None:
    """Send a message as one JSON line. Raises OSError."""
    connection.sendall(msgspec.json.encode(message) + b"\n")


def receive(connection: ssl.SSLSocket, deadline_s: float, max_bytes: int = MAX_REQUEST_BYTES) -> bytes:
    """Receive one line without its newline, or empty bytes if the peer closes first.

    `deadline_s` is on the monotonic clock and covers the whole line. Raises OSError or MessageTooLongError.
    """
    data = bytearray()
    while not data.endswith(b"\n"):
        if len(data) > max_bytes:
            raise MessageTooLongError(f"the node join message is longer than {max_bytes} bytes")
        remaining_s = deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out waiting for the node join message")
        connection.settimeout(remaining_s)
        chunk = connection.recv(16_384)
        if not chunk:
            return b""
        data += chunk
    return bytes(data[:-1])
