"""Large message bodies that are hashed and sent without being joined.

A job listing can take hundreds of megabytes. A `ChunkedBody` refers to the cached records, so concurrent replies share
their memory.
"""

from collections.abc import Iterator
from io import BytesIO
from itertools import chain

BLOCK_BYTES = 1 << 20
"""The approximate maximum of bytes to join at a time. Smaller bodies are not chunked."""
MIN_BLOCKS = 8
"""Small blocks reuse each other's memory, which saves a short listing a page fault for every 4 KiB."""

Chunk = tuple[bytes, ...]
"""Consecutive pieces of a body, such as a hundred encoded records."""


class ChunkedBody:
    """An immutable message body that consists of many byte strings. `bytes(body)` joins them."""

    __slots__ = ("_size", "_sizes", "chunks", "digests")

    def __init__(self, chunks: tuple[Chunk, ...], sizes: tuple[int, ...]) -> None:
        """Store the chunks of a body and the size of each in bytes."""
        self.chunks, self._sizes, self._size = chunks, sizes, sum(sizes)
        self.digests: dict[int, bytes] = {}
        """The K12 digests that have been computed, by message type."""

    def __len__(self) -> int:
        """Return the size of the body in bytes."""
        return self._size

    def __bytes__(self) -> bytes:
        """Join the body block by block, so that other threads can run in between."""
        joined = BytesIO()
        for block in self.blocks():
            joined.write(block)
        return joined.getvalue()

    def blocks(self) -> Iterator[bytes]:
        """Yield the body in blocks of up to about `BLOCK_BYTES`."""
        pieces, total, limit = list[bytes](), 0, min(BLOCK_BYTES, self._size // MIN_BLOCKS)
        for chunk, size in zip(self.chunks, self._sizes, strict=True):
            if pieces and total + size >= limit:
                yield b"".join(pieces)
                pieces, total = [], 0
            pieces += chunk
            total += size
        yield b"".join(pieces)


Body = bytes | ChunkedBody


def make_body(header: bytes, chunks: list[Chunk], sizes: list[int]) -> Body:
    """Return a header followed by chunks of the given sizes, as plain bytes if the result is small."""
    if sum(sizes) < BLOCK_BYTES:
        return b"".join(chain((header,), *chunks))
    return ChunkedBody(((header,), *chunks), (len(header), *sizes))


def iter_blocks(body: Body) -> Iterator[bytes]:
    """Return the consecutive byte strings in which to hash or send a body."""
    return body.blocks() if isinstance(body, ChunkedBody) else iter((body,))
