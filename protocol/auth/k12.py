"""The KangarooTwelve (K12) hash, which binds a credential to a message body.

The digest has 32 bytes. The customization string is the message type as two big-endian bytes, so a credential cannot be
reused for another message type with the same body.
"""

from functools import lru_cache

from protocol.chunked_body import Body, ChunkedBody, iter_blocks
from protocol.native import core

DIGEST_SIZE = 32


def body_digest(msg_type: int, body: Body) -> bytes:
    """Return the K12 digest of a message's type and body. Results for tiny and large bodies are cached."""
    if len(body) <= _MAX_TINY_BYTES:
        return _cached_digest(msg_type, bytes(body))
    if len(body) < _MIN_LARGE_BYTES:
        return _compute_digest(msg_type, body)
    if isinstance(body, ChunkedBody):
        return body.digests.get(msg_type) or body.digests.setdefault(msg_type, _compute_digest(msg_type, body))
    cached = _large_body_cache.get(msg_type)
    if cached is None or cached[0] is not body:
        cached = _large_body_cache[msg_type] = (body, _compute_digest(msg_type, body))
    return cached[1]


def body_with_digest(msg_type: int, digest: bytes) -> Body:
    """Return a stand-in with which to sign a body that another process has hashed."""
    body = ChunkedBody((), (_MIN_LARGE_BYTES,))
    body.digests[msg_type] = digest
    return body


def clear_digest_cache() -> None:
    """Release the large message bodies in the K12 digest cache, which might otherwise never be evicted."""
    _large_body_cache.clear()


_MAX_TINY_BYTES = 4
_MIN_LARGE_BYTES = 1 << 18
_large_body_cache: dict[int, tuple[bytes, bytes]] = {}
"""The last large body and its digest, by message type. An unchanged info response reuses the same object."""


def _compute_digest(msg_type: int, body: Body) -> bytes:
    """Compute the K12 digest with the C extension, falling back to pycryptodome."""
    data = body.chunks if isinstance(body, ChunkedBody) else body
    digest: bytes | None = None if core is None else core.k12(msg_type, data)
    if digest is not None:
        return digest
    from Crypto.Hash import KangarooTwelve

    custom = msg_type.to_bytes(2, "big")
    # This is faster for short bodies, but missing in older pycryptodome.
    if hasattr(KangarooTwelve, "digest") and not isinstance(body, ChunkedBody):
        return KangarooTwelve.digest(body, length=DIGEST_SIZE, custom=custom)
    state = KangarooTwelve.new(custom=custom)
    for block in iter_blocks(body):
        state.update(block)
    return state.read(DIGEST_SIZE)


_cached_digest = lru_cache(256)(_compute_digest)
"""Cache for pings and return codes, whose bodies repeat."""
