"""Asking a munged: one request, one answer. Imports little, because every client command does it."""

from __future__ import annotations

import socket
import time

from protocol.auth.munged import DecodeRequest, EncodeRequest, Opened, Sealed, decode_answer, encode_request

__all__ = ["ask", "exchange"]

_NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
_LONGEST = 1 << 22
"""More than any munged answers."""


def ask(path: str, request: EncodeRequest | DecodeRequest, timeout_s: float = 5.0) -> Sealed | Opened:
    """What the munged at `path` answers, all of it in this time. Raises OSError, DecodeError."""
    return decode_answer(exchange(path, encode_request(request), timeout_s))


def exchange(path: str, request: bytes, timeout_s: float = 5.0) -> bytes:
    """All that is answered at a socket that closes after one request. Raises OSError."""
    deadline_s = time.monotonic() + timeout_s
    answer = b""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s)
        connection.connect(path)
        connection.sendall(request, _NO_SIGNAL)
        while len(answer) < _LONGEST and (data := connection.recv(1 << 16)):
            answer += data
            left_s = deadline_s - time.monotonic()
            if left_s <= 0:
                raise TimeoutError(f"{path}: no complete reply from the MUNGE socket within {timeout_s:g} s")
            connection.settimeout(left_s)
    return answer
