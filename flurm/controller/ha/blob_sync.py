"""Fetches missing job scripts and environments (blobs) from other controllers.

Blobs normally arrive in the Raft log with the job submission, but snapshots do not contain them. After installing a
snapshot, a controller requests its jobs' blobs from the leader and then from the other members. Until they arrive,
launches of those jobs fail and are retried. A blob that a launch finds corrupt or missing is fetched as well.
"""

import time
from collections.abc import Set
from typing import Any

import msgspec
import structlog

from flurm.controller.peers import PeerError, Peers, Responder
from flurm.controller.published import Published
from flurm.storage.blob_transfer import BlobChunk, BlobDownload, BlobRequest, read_blob_chunks
from flurm.storage.blobs import BlobStore
from flurm.storage.errors import StorageError
from flurm.storage.state import referenced_blobs
from flurm.util.threads import background_thread

BLOBS_CALL = "blobs"
"""The peer call kind for blob requests."""
CALL_TIMEOUT_S = 10.0
STALL_TIMEOUT_S = 300.0
"""Give up after this long without progress."""
RETRY_DELAY_S = 0.5

_encoder = msgspec.msgpack.Encoder()
_request_decoder = msgspec.msgpack.Decoder(list[BlobRequest])
_chunk_decoder = msgspec.msgpack.Decoder(list[BlobChunk])

log = structlog.get_logger(__name__)


class BlobSync:
    """A thread-safe client and server for copying job scripts and environments between controllers."""

    def __init__(self, member: str, peers: Peers, blobs: BlobStore, published: Published, clock: Any = time) -> None:
        """Set up the exchange of the job scripts and environments in `blobs` with other controllers.

        `member` is this controller's name, and `clock` stands in for the `time` module.
        """
        self._member = member
        self._clock = clock
        self._peers = peers
        self._blobs = blobs
        self._published = published
        self._catch_ups: set[object] = set()

    @property
    def is_catching_up(self) -> bool:
        """Whether a call of `fetch_missing` is running, so that missing blobs are expected."""
        return bool(self._catch_ups)

    def fetch_missing(self) -> None:
        """Fetch the missing scripts and environments of current jobs from the other controllers.

        Blocks for as long as there is progress. Raises StorageError if they cannot be made durable.
        """
        self._catch_ups.add(token := object())
        try:
            self._fetch_referenced()
        finally:
            self._catch_ups.discard(token)

    def _fetch_referenced(self) -> None:
        self._blobs.cancel_collection()  # The new state may use blobs that were garbage in the previous one.
        transfer = BlobDownload(self._blobs, referenced_blobs(self._published.cluster))
        missing = len(transfer.next_requests(1 << 30))
        deadline_s = self._clock.monotonic() + STALL_TIMEOUT_S
        while (requests := transfer.next_requests()) and self._clock.monotonic() < deadline_s:
            if not any(self._fetch_from(peer, requests, transfer) for peer in self._peers_leader_first()):
                self._clock.sleep(RETRY_DELAY_S)
            elif transfer.next_requests() != requests:
                deadline_s = self._clock.monotonic() + STALL_TIMEOUT_S
        still_missing = len(transfer.next_requests(1 << 30)) + len(transfer.unavailable)
        if still_missing:
            log.error(
                "job scripts or environments are missing and could not be fetched from other controllers",
                missing=still_missing,
            )
        elif missing:
            self._blobs.sync()
            log.info("fetched missing job scripts and environments from other controllers", count=missing)

    def fetch(self, digests: Set[str]) -> None:
        """Ask each other controller once for the missing job scripts and environments with these digests."""
        for peer in self._peers_leader_first():
            transfer = BlobDownload(self._blobs, digests)
            while (
                (requests := transfer.next_requests())
                and self._fetch_from(peer, requests, transfer)
                and transfer.next_requests() != requests
            ):
                pass

    def _peers_leader_first(self) -> list[str]:
        """Return the names of the other controllers, sorted, but with the Raft leader first."""
        leader = self._published.leader
        others = sorted(self._published.members.members - {self._member})
        return sorted(others, key=lambda name: name != leader)

    def _fetch_from(self, peer: str, requests: list[BlobRequest], transfer: BlobDownload) -> bool:
        """Fetch and store chunks of job scripts and environments from `peer`. Return whether that worked."""
        try:
            transfer.receive(
                _chunk_decoder.decode(self._peers.call(peer, BLOBS_CALL, _encoder.encode(requests), CALL_TIMEOUT_S))
            )
        except (PeerError, msgspec.DecodeError, StorageError) as error:
            log.debug("cannot fetch job scripts and environments from a controller", controller=peer, reason=str(error))
            return False
        return True

    def serve_in_background(self, payload: bytes, respond: Responder) -> None:
        """Send another controller the job scripts and environments it requests, from a new thread.

        Reading them may block on the disk.
        """
        background_thread(
            "sends job scripts to another controller", lambda: self.serve_request(payload, respond)
        ).start()

    def serve_request(self, payload: bytes, respond: Responder) -> None:
        """Send another controller the job scripts and environments it requests, on the calling thread."""
        try:
            respond(_encoder.encode(read_blob_chunks(self._blobs, _request_decoder.decode(payload))))
        except (StorageError, msgspec.DecodeError) as error:
            respond.fail(str(error))


def repair_blobs(blobs: BlobStore, digests: Set[str], blob_sync: BlobSync | None) -> None:
    """Delete the corrupt job scripts and environments among `digests`, and refetch them from peers.

    A later submission of the same content also restores a deleted one.
    """
    try:
        blobs.delete_damaged(digests)
    except StorageError as error:
        log.error("cannot repair damaged job scripts and environments", reason=str(error))
    if blob_sync is not None:
        blob_sync.fetch(digests)
