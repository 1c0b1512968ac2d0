"""Sending a code snapshot to one gateway, as a client does at submission and a controller does to replicate it."""

from collections.abc import Callable, Iterable, Mapping

import msgspec

from flurm.net.gateway_client import GatewayClient, GatewayError
from protocol import code_snapshots as wire

TIMEOUT_S = 120.0
"""How long one batch may take on a slow uplink."""

Progress = Callable[[int, int], object]
"""Receives the uncompressed bytes sent so far, and those that the gateway lacked."""


def send_snapshot(
    gateway: GatewayClient,
    digest: str,
    packed_manifest: bytes,
    chunk_sizes: Mapping[bytes, int],
    read_chunks: Callable[[list[bytes]], Iterable[bytes]],
    headers: Mapping[str, str] | None = None,
    progress: Progress | None = None,
) -> int:
    """Send a manifest and the chunks that the gateway lacks, and return the bytes sent. Raises GatewayError.

    `read_chunks` returns compressed chunks. After a failover, the gateway refuses the chunks with status 409, and the
    caller starts again.
    """
    reply = gateway.request("PUT", wire.SNAPSHOT_PATH.format(digest=digest), packed_manifest, headers, TIMEOUT_S)
    chunks = list(chunk_sizes.items())
    try:
        missing = dict(chunks[index] for index in msgspec.msgpack.decode(reply, type=list[int]))
    except msgspec.DecodeError, IndexError:
        raise GatewayError(502, "the gateway's list of missing chunks is malformed") from None
    sent, done, total = len(packed_manifest), 0, sum(missing.values())
    for batch in wire.batches(missing.items()):
        if progress:
            progress(done, total)
        body = msgspec.msgpack.encode(list(read_chunks(batch)))
        gateway.request("POST", wire.UPLOAD_PATH, body, headers, TIMEOUT_S)
        sent, done = sent + len(body), done + sum(map(missing.__getitem__, batch))
    return sent
