"""Transfers blobs between members: many small ones per response, or a large one over several.

The receiver creates a `BlobDownload` and sends its `next_requests` to a member. That member responds with
`read_blob_chunks`, and the result goes to `receive`. This repeats until nothing is left to request. Received blobs are
only staged, so call `BlobStore.sync` before relying on them.
"""

import hashlib
from collections.abc import Iterable, Sequence

import msgspec

from flurm.storage.blobs import BlobMissingError, BlobStore
from flurm.storage.errors import CorruptBlobError

MAX_RESPONSE_BYTES = 1024 * 1024
MAX_BLOBS_PER_REQUEST = 1000


class BlobRequest(msgspec.Struct, frozen=True):
    """A request to another controller for a job script or environment, starting at byte `offset`."""

    digest: str
    offset: int = 0


class BlobChunk(msgspec.Struct, frozen=True):
    """Part of a job script or environment of `total` bytes, starting at `offset`.

    `total` is -1 if the sending controller lacks it.
    """

    digest: str
    offset: int
    data: bytes
    total: int


def read_blob_chunks(
    blobs: BlobStore, requests: Iterable[BlobRequest], max_bytes: int = MAX_RESPONSE_BYTES
) -> list[BlobChunk]:
    """Return the requested parts of job scripts and environments in order, up to `max_bytes` in total.

    A corrupt one is reported as missing. Raises StorageError.
    """
    chunks: list[BlobChunk] = []
    for request in requests:
        if max_bytes <= 0:
            break
        try:
            content = blobs.get(request.digest)
        except BlobMissingError, CorruptBlobError:
            chunks.append(BlobChunk(request.digest, 0, b"", -1))
            continue
        data = content[request.offset : request.offset + max_bytes]
        chunks.append(BlobChunk(request.digest, request.offset, data, len(content)))
        max_bytes -= len(data)
    return chunks


class BlobDownload:
    """The progress of downloading missing job scripts and environments from another controller.

    `unavailable` has the digests of those that the other controller lacks too.
    """

    def __init__(self, blobs: BlobStore, digests: Iterable[str]) -> None:
        """Prepare to download the job scripts and environments in `digests` that the store `blobs` lacks."""
        self.unavailable: set[str] = set()
        self._blobs = blobs
        self._missing = dict.fromkeys(sorted(blobs.missing(digests)))
        self._partial: dict[str, bytearray] = {}

    def next_requests(self, limit: int = MAX_BLOBS_PER_REQUEST) -> list[BlobRequest]:
        """Return the next blob requests, partial downloads first, or an empty list when finished."""
        resumed = [BlobRequest(digest, len(data)) for digest, data in self._partial.items()]
        rest = (BlobRequest(digest) for digest in self._missing if digest not in self._partial)
        return resumed[:limit] + [request for request, _ in zip(rest, range(limit - len(resumed)), strict=False)]

    def receive(self, chunks: Sequence[BlobChunk]) -> None:
        """Add received chunks and store the completed blobs, ignoring unrequested or out-of-order chunks.

        A blob that does not match its digest is discarded and requested again.
        """
        complete: dict[str, bytes] = {}
        for chunk in chunks:
            if chunk.digest not in self._missing:
                continue
            if chunk.total < 0:
                self._stop_requesting(chunk.digest)
                self.unavailable.add(chunk.digest)
                continue
            buffer = self._partial.setdefault(chunk.digest, bytearray())
            if chunk.offset == len(buffer):
                buffer += chunk.data
            if len(buffer) >= chunk.total:
                content = bytes(self._partial.pop(chunk.digest))
                if hashlib.sha256(content).hexdigest() == chunk.digest:
                    self._stop_requesting(chunk.digest)
                    complete[chunk.digest] = content
        self._blobs.stage(complete)

    def _stop_requesting(self, digest: str) -> None:
        """Remove a blob from those still to download, and discard any part of it received so far."""
        self._missing.pop(digest, None)
        self._partial.pop(digest, None)
