"""A minimal munged client. It imports little, because every client command uses it."""

import socket
import time

from protocol.auth.munged import (
    DecodeRequest,
    DecodeResponse,
    EncodeRequest,
    EncodeResponse,
    decode_response,
    encode_request,
)

_NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
_MAX_RESPONSE_BYTES = 1 << 22
"""Larger than any response from munged."""


def call_munged(
    path: str, request: EncodeRequest | DecodeRequest, timeout_s: float = 5.0
) -> EncodeResponse | DecodeResponse:
    """Send a request to the munged at `path` and return its response within `timeout_s`.

    Raises OSError or DecodeError.
    """
    return decode_response(exchange(path, encode_request(request), timeout_s))


def exchange(path: str, request: bytes, timeout_s: float = 5.0) -> bytes:
    """Send raw bytes to a Unix socket and return everything received until it closes. Raises OSError."""
    deadline_s = time.monotonic() + timeout_s
    response = b""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s)
        connection.connect(path)
        connection.sendall(request, _NO_SIGNAL)
        while len(response) < _MAX_RESPONSE_BYTES and (data := connection.recv(1 << 16)):
            response += data
            remaining_s = deadline_s - time.monotonic()
            if remaining_s <= 0:
                raise TimeoutError(f"{path}: no complete reply from the MUNGE socket within {timeout_s:g} s")
            connection.settimeout(remaining_s)
    return response
