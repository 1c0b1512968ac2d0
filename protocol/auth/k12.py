"""KangarooTwelve, the hash that ties a credential to the body it was made for.

The digest is 32 bytes over the body; the customization string is the message number as two big-endian bytes, so that a
credential cannot be moved to another message with the same body.
"""

from __future__ import annotations

from functools import lru_cache

from protocol.native import core

__all__ = ["DIGEST_SIZE", "body_digest", "forget_bodies"]

DIGEST_SIZE = 32


def body_digest(msg_type: int, body: bytes) -> bytes:
    """Digest of a body for the credential of message `msg_type`."""
    if len(body) <= _TINY:
        return _remembered(msg_type, bytes(body))
    if len(body) < _LARGE:
        return _digest(msg_type, body)
    known = _large.get(msg_type)
    if known is None or known[0] is not body:
        known = _large[msg_type] = (body, _digest(msg_type, body))
    return known[1]


def forget_bodies() -> None:
    """Let go of the large bodies whose digests are remembered: no other large one may ever take their place."""
    _large.clear()


_TINY = 4
_LARGE = 1 << 18
_large: dict[int, tuple[bytes, bytes]] = {}
"""The last large body of a message with its digest: a listing that nothing changed is sent as the very same object."""


def _digest(msg_type: int, body: bytes) -> bytes:
    if core is not None and (digest := core.k12(msg_type, body)) is not None:
        return digest
    from Crypto.Hash import KangarooTwelve

    custom = msg_type.to_bytes(2, "big")
    if hasattr(KangarooTwelve, "digest"):  # faster for short bodies; older releases of the library lack it
        return KangarooTwelve.digest(body, length=DIGEST_SIZE, custom=custom)
    return KangarooTwelve.new(body, custom=custom).read(DIGEST_SIZE)


_remembered = lru_cache(256)(_digest)
"""For pings and return codes, which are ever the same."""
