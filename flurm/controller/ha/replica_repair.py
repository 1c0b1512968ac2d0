"""Replacement of a diverged controller's state with the state of a controller from the agreeing majority.

The Raft log and the vote of the diverged controller stay untouched, so it remains a full voter during the repair. It
fetches the current state of a peer, waits until it has applied the same log index, and makes that state its only
snapshot. The state manager then reloads the snapshot and replays the entries that follow it.
"""

import threading
import zlib
from pathlib import Path

import msgspec

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.peers import Peers
from flurm.core import snapshot
from flurm.raft.records import Configuration
from flurm.storage import diverged

REPAIR_CALL = "state for repair"
CHUNK_BYTES = 1 << 20
CHUNK_TIMEOUT_S = 120.0
CATCH_UP_TIMEOUT_S = 30.0
POLL_INTERVAL_S = 0.02


class RepairError(Exception):
    """An attempt to replace a diverged controller's state with a peer's failed. A later one may work."""


class ChunkRequest(msgspec.Struct, frozen=True):
    """A diverged controller's request for part of a peer's compressed cluster state.

    Offset 0 starts the transfer of a state at Raft index `index` or later. Other offsets continue that of exactly
    `index`.
    """

    index: int
    offset: int = 0


class Chunk(msgspec.Struct, frozen=True):
    """Part of the compressed cluster state that is sent to repair a diverged controller.

    It is the state after the Raft entry (`index`, `term`). `size` is the length of all parts.
    """

    index: int
    term: int
    configuration: Configuration | None
    size: int
    data: bytes


class StateSender:
    """Serves the state of this controller to diverged peers. It holds at most one encoded state for each peer."""

    def __init__(self, env: BaseEnvironment) -> None:
        """Prepare to send the cluster state in `env` to diverged controllers, with no transfer under way."""
        self._env = env
        self._transfers: dict[str, Chunk] = {}
        self._encoding = threading.Lock()

    def serve_chunk(self, peer: str, payload: bytes) -> bytes:
        """Return the encoded chunk of the cluster state that a diverged controller requests in `payload`.

        This may take seconds. Raises RepairError or msgspec.DecodeError.
        """
        request = msgspec.msgpack.decode(payload, type=ChunkRequest)
        if self._env.published.is_diverged:
            raise RepairError("the state of this controller has diverged too")
        full_state = self._transfers.pop(peer, None)
        if request.offset == 0:
            full_state = self._encode_state(request.index)
        elif full_state is None or full_state.index != request.index:
            raise RepairError(f"no transfer of the state at log index {request.index} is in progress")
        end = request.offset + CHUNK_BYTES
        if end < full_state.size:
            self._transfers[peer] = full_state
        return msgspec.msgpack.encode(msgspec.structs.replace(full_state, data=full_state.data[request.offset : end]))

    def _encode_state(self, min_index: int) -> Chunk:
        """Wait until Raft index `min_index` is applied, then return the compressed state as one chunk."""
        _wait_until_applied(self._env, min_index)
        with self._encoding:
            applied, compressor = self._env.published.applied, zlib.compressobj(level=1)
            data = b"".join([*map(compressor.compress, snapshot.dump_chunks(applied.cluster)), compressor.flush()])
        return Chunk(applied.index, applied.term, applied.configuration, len(data), data)


def replace_state(env: BaseEnvironment, peers: Peers, source: str) -> Path:
    """Download the cluster state of the controller `source`, and make it the only local snapshot.

    Return the directory with the replaced files. Raises RepairError, PeerError or StorageError.
    """
    try:
        full_state = _fetch_state(peers, source, env.published.applied.index)
        content = zlib.decompress(full_state.data)
        snapshot.load(content)
    except (zlib.error, msgspec.DecodeError) as error:
        raise RepairError(f"the state of {source} cannot be read: {error}") from error
    _wait_until_applied(env, full_state.index)
    archive_dir = diverged.archive_state(env.store, env.config.cluster_name, env.published.state)
    for outbox in env.outboxes:
        outbox.save(full_state.index)
    env.store.replace_snapshots(full_state.index, full_state.term, content, full_state.configuration)
    return archive_dir


def _fetch_state(peers: Peers, source: str, index: int) -> Chunk:
    """Download a peer's compressed state at `index` or later, and return it as one chunk."""
    data = bytearray()
    while True:
        request = msgspec.msgpack.encode(ChunkRequest(index, len(data)))
        chunk = msgspec.msgpack.decode(peers.call(source, REPAIR_CALL, request, CHUNK_TIMEOUT_S), type=Chunk)
        index = chunk.index
        data += chunk.data
        if len(data) >= chunk.size or not chunk.data:
            return msgspec.structs.replace(chunk, data=bytes(data))


def _wait_until_applied(env: BaseEnvironment, index: int) -> None:
    """Block until this controller has applied Raft index `index`. Raises RepairError on a timeout."""
    deadline_s = env.clock.monotonic() + CATCH_UP_TIMEOUT_S
    while env.published.applied.index < index:
        if env.clock.monotonic() > deadline_s:
            raise RepairError(f"{env.config.member_name} has not applied log index {index} in time")
        env.clock.sleep(POLL_INTERVAL_S)
