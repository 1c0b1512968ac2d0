"""Downloading a snapshot from the controllers."""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import msgspec

from flurm.client.errors import CommandError, RpcError
from flurm.net.gateway_client import GatewayClient, GatewayError
from flurm.trees.listing import Entry
from flurm.trees.snapshots import sized_chunks
from flurm.util.threads import create_thread_pool
from protocol import code_snapshots as wire
from protocol.code_snapshots import InvalidSnapshotError, Manifest
from protocol.job_directory import EMPTY_SNAPSHOT

UNAVAILABLE_TIMEOUT_S = 600.0
"""How long one request is repeated while the controllers that may have the snapshot are down or busy."""
MAX_RETRY_DELAY_S = 5.0


class Download:
    """The controllers as a source of one snapshot. Any of them may lack it, be down or return corrupt data."""

    is_local = False

    def __init__(self, connect: Callable[[], GatewayClient], digest: str) -> None:
        self._connect, self._digest = connect, digest
        self._gateways: list[GatewayClient] = []

    def manifest(self) -> tuple[bytes, Manifest]:
        """Download the manifest, and return it compressed and decoded. Raises CommandError."""
        if self._digest == EMPTY_SNAPSHOT:
            return wire.encode_manifest(empty := Manifest([], [], []))[1], empty

        def download(gateway: GatewayClient) -> tuple[bytes, Manifest]:
            packed = gateway.request("GET", wire.SNAPSHOT_PATH.format(digest=self._digest))
            return packed, wire.decode_manifest(self._digest, packed)

        return self._fetch(download)

    def chunks(self, files: Sequence[Entry]) -> Iterator[bytes]:
        """Yield the chunks of files in order, while the next batch is downloaded. Raises CommandError."""
        with create_thread_pool("downloads code", 1) as pool:
            current = None
            for batch in wire.batches(chunk for file in files for chunk in sized_chunks(file)):
                following = pool.submit(self._fetch, partial(_download_chunks, batch))
                yield from current.result() if current else ()
                current = following
            yield from current.result() if current else ()

    def _fetch[T](self, download: Callable[[GatewayClient], T]) -> T:
        deadline_s, delay_s = time.monotonic() + UNAVAILABLE_TIMEOUT_S, 0.1
        while True:
            problems, may_recover = [], False
            try:
                if not self._gateways:
                    connected = self._connect()
                    self._gateways = [connected.only(endpoint) for endpoint in connected.endpoints]
            except RpcError as error:
                problems, may_recover = [str(error)], error.is_transient
            for gateway in list(self._gateways):
                try:
                    return download(gateway)
                except (GatewayError, InvalidSnapshotError) as error:
                    problems.append(str(error))
                    may_recover |= isinstance(error, GatewayError) and error.status in (429, 503)
                    self._gateways.append(self._gateways.pop(0))
            if not may_recover or time.monotonic() > deadline_s:
                raise CommandError("; ".join(dict.fromkeys(problems)))
            time.sleep(delay_s := min(2 * delay_s, MAX_RETRY_DELAY_S))


def _download_chunks(digests: list[bytes], gateway: GatewayClient) -> list[bytes]:
    request = partial(gateway.request, "POST", wire.DOWNLOAD_PATH, msgspec.msgpack.encode(digests))
    try:
        return _open_chunks(digests, request({wire.UNCHECKED_HEADER: "1"}))
    except InvalidSnapshotError:  # The controller must find the corrupt chunk too, so that it gets replaced.
        return _open_chunks(digests, request())


def _open_chunks(digests: list[bytes], reply: bytes) -> list[bytes]:
    try:
        packed = msgspec.msgpack.decode(reply, type=list[bytes])
        return [wire.open_chunk(*pair) for pair in zip(digests, packed, strict=True)]
    except (msgspec.DecodeError, ValueError) as error:
        raise InvalidSnapshotError(f"the download is corrupt: {error}") from None
