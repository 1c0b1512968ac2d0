"""FLURM's additions to Slurm's protocol for TLS between the hosts of a joined cluster.

On a TLS connection to a daemon, each request follows a *greeting*: one byte that says whether the connection was used
before, and the pin (`flurm.util.tls_socket`) of the sender's callback ports, or zeros. On a used connection, the client
waits for `READY` before it sends the request. Like TCP's handshake, that shows that the peer is still there, so a
request is never left in doubt by a connection that had ended while it was idle.

The controller must remember a command's pin, so the command also appends it to the host name in its request.
"""

import re

GREETING_BYTES = 33
READY = b"\1"
PROVISIONAL = bytes(4)
"""An empty frame. The reply after it counts only if the connection ends without another one."""
_NEW, _REUSED = GREETING_STARTS = b"N", b"R"
_PINNED = re.compile(r"(.*)#([0-9a-f]{64})", re.DOTALL)


def encode_greeting(pin: str, *, is_reused: bool) -> bytes:
    """Return what precedes a request."""
    return (_REUSED if is_reused else _NEW) + bytes.fromhex(pin).ljust(GREETING_BYTES - 1, b"\0")


def decode_greeting(greeting: bytes) -> tuple[str, bool]:
    """Return the sender's pin or "", and whether it waits for `READY`."""
    return greeting[1:].hex() if any(greeting[1:]) else "", greeting.startswith(_REUSED)


def with_pin(text: str | None, pin: str) -> str | None:
    """Append a pin, if there is one, to a text field of a message."""
    return f"{text or ''}#{pin}" if pin else text


def split_pin(text: str | None) -> tuple[str | None, str]:
    """Undo `with_pin`."""
    match = _PINNED.fullmatch(text or "")
    return (match[1], match[2]) if match else (text, "")
