"""Sends Raft snapshots, chunk by chunk in the background, to members that are too far behind for the log."""

from typing import Any

import structlog

from flurm.raft.effects import SendChunk
from flurm.raft.messages import InstallSnapshot
from flurm.storage.errors import StorageError
from flurm.storage.layout import Store

CHUNK_BYTES = 512 * 1024

log = structlog.get_logger(__name__)


def send_chunk(effect: SendChunk, member: str, store: Store, peers: Any) -> None:
    """Read and send the snapshot chunk that `effect` requests. Raft requests an unreadable chunk again later."""
    try:
        chunk = store.read_chunk(effect.index, effect.offset, CHUNK_BYTES)
    except StorageError as error:
        log.error("cannot read the Raft snapshot to send it to another controller", to=effect.to, reason=str(error))
        return
    peers.send(
        effect.to,
        InstallSnapshot(
            sender=member,
            term=effect.term,
            index=chunk.snapshot.index,
            index_term=chunk.snapshot.term,
            configuration=chunk.snapshot.configuration or effect.configuration,
            offset=chunk.offset,
            data=chunk.data,
            done=chunk.done,
            round=effect.round,
        ),
    )
