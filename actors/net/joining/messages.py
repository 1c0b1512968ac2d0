"""What node and controller say to each other over TLS: one line of JSON each, the node first."""

from __future__ import annotations

import ssl
import time

import msgspec

LONGEST_REQUEST, LONGEST_ANSWER = 64 << 10, 32 << 20
"""Bytes of a line: strangers say little, the answer has the whole key."""


class Join(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Give me the key. `attempt` is the node's own number of this wish: asked again with it, it is counted once."""

    token: str
    node: str
    attempt: str


class Answer(msgspec.Struct, frozen=True, omit_defaults=True):
    """The MUNGE key, or why not; with `again` another controller may know better, or the same one soon."""

    munge_key: bytes = b""
    error: str = ""
    again: bool = False


class TooLong(Exception):
    """The other side sends more than a line of what may be."""


def send(connection: ssl.SSLSocket, message: Join | Answer) -> None:
    """Send a line. Raises OSError."""
    connection.sendall(msgspec.json.encode(message) + b"\n")


def receive(connection: ssl.SSLSocket, deadline_s: float, longest: int = LONGEST_REQUEST) -> bytes:
    """A line without its end; empty where the other side closes first. Raises OSError, TooLong.

    deadline_s: by when the whole of it has to be there, on the monotonic clock.
    """
    data = bytearray()
    while not data.endswith(b"\n"):
        if len(data) > longest:
            raise TooLong(f"the node join message is longer than {longest} bytes")
        left_s = deadline_s - time.monotonic()
        if left_s <= 0:
            raise TimeoutError("timed out waiting for the node join message")
        connection.settimeout(left_s)
        more = connection.recv(16_384)
        if not more:
            return b""
        data += more
    return bytes(data[:-1])
