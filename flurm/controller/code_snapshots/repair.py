"""Finding damage in this controller's code snapshots, and getting the damaged parts again from its peers."""

import re
import threading
import time
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from pathlib import Path

import msgspec
import structlog

from flurm.controller.code_snapshots.replication import owner_headers
from flurm.net.code_transfer import TIMEOUT_S
from flurm.net.gateway_client import GatewayClient, GatewayError, GatewayUnreachableError
from flurm.storage import code_salvage
from flurm.storage.code_store import SCRUBBED_SUFFIX, CodeStore, CorruptSnapshotError, locate, open_store, owners
from flurm.storage.errors import StorageError
from flurm.util import scrub_pace
from flurm.util.threads import background_thread
from protocol import code_snapshots as wire

_repairing: set[int] = set()
_lock = threading.Lock()

log = structlog.get_logger(__name__)


def scrub_if_due(state_dir: Path, needed: Mapping[int, Collection[str]], peers: Iterable[GatewayClient]) -> bool:
    """Reread and repair the snapshots of each user for whom that is due. Return whether any were damaged."""
    has_damage = False
    for uid in owners(state_dir):
        record = locate(state_dir, uid).with_suffix(SCRUBBED_SUFFIX)
        try:
            if record.exists() and not scrub_pace.is_due(record.stat().st_mtime):
                continue
            listed = code_salvage.rebuild_if_damaged(state_dir, uid)
            with open_store(state_dir, uid) as store:
                if (damaged := store.discard_damaged_chunks(scrub_pace.Pacer())) or listed is not None:
                    log.error("the disk has damaged code snapshots", uid=uid, chunks=damaged)
                    has_damage = True
                if _repair(store, uid, {*(listed or ()), *needed.get(uid, ())}, peers):
                    record.touch()
            code_salvage.delete_expired(state_dir)
        except (StorageError, OSError) as error:
            log.warning("cannot check code snapshots", uid=uid, reason=str(error))
            has_damage |= isinstance(error, CorruptSnapshotError)
    return has_damage


def start_repair(state_dir: Path, uid: int, needed: Collection[str], peers: Iterable[GatewayClient]) -> None:
    """Repair a user's snapshots on a new thread, unless one is at it already."""

    def repair() -> None:
        try:
            listed = code_salvage.rebuild_if_damaged(state_dir, uid)
            with open_store(state_dir, uid) as store:
                _repair(store, uid, {*(listed or ()), *needed}, peers)
        except StorageError as error:
            log.warning("cannot repair code snapshots", uid=uid, reason=str(error))
        finally:
            with _lock:
                _repairing.discard(uid)

    with _lock:
        if uid not in _repairing:
            background_thread("repairs code snapshots", repair).start()
            _repairing.add(uid)


def _repair(store: CodeStore, uid: int, wanted: Iterable[str], peers: Iterable[GatewayClient]) -> bool:
    """Get the `wanted` and the broken snapshots from peers. Return False if an unreachable one might have more."""
    digests = (digest for digest in wanted if re.fullmatch(wire.DIGEST_PATTERN, digest))
    broken, has_asked_all = set(store.list_broken(digests)), True
    for peer in peers:
        try:
            broken -= {digest for digest in broken if _fetch(store, uid, digest, peer)}
        except GatewayUnreachableError:
            has_asked_all = False
    return has_asked_all or not broken


def _fetch(store: CodeStore, uid: int, digest: str, peer: GatewayClient) -> bool:
    """Return whether the peer had what a snapshot lacks. Raises GatewayUnreachableError or StorageError."""
    request = partial(peer.request, headers=owner_headers(uid, store), timeout_s=TIMEOUT_S)
    try:
        packed = request("GET", wire.SNAPSHOT_PATH.format(digest=digest))
        manifest = wire.decode_manifest(digest, packed)
        sizes, missing = manifest.chunk_sizes(), store.add_manifest(digest, packed, manifest, int(time.time()))
        for batch in wire.batches((chunk, sizes[chunk]) for chunk in missing):
            reply = request("POST", wire.DOWNLOAD_PATH, msgspec.msgpack.encode(batch))
            store.add_chunks(msgspec.msgpack.decode(reply, type=list[bytes]))
    except GatewayUnreachableError:
        raise
    except GatewayError, wire.InvalidSnapshotError:
        return False
    return True
