"""The gateway's handlers for code snapshots. A caller reaches only its own, unless it is a controller that replicates.

Status 404 means that this controller lacks the snapshot, and 409 that it lacks the manifest of uploaded chunks.
"""

import contextlib
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, NamedTuple
from urllib.parse import unquote

import anyio.from_thread
import msgspec
import structlog
from starlette.requests import Request
from starlette.responses import Response

from flurm.config.records import Config
from flurm.controller.code_snapshots import references, repair, replication
from flurm.controller.gateway import on_behalf
from flurm.controller.gateway.handling import (
    Caller,
    HttpError,
    config_of,
    in_controller,
    in_thread,
    json_response,
    peer_gateway,
    read_body,
)
from flurm.net.gateway_client import GatewayClient
from flurm.storage.code_store import (
    CodeStore,
    CorruptSnapshotError,
    OtherOwnerError,
    QuotaExceededError,
    SnapshotMissingError,
    open_store,
)
from flurm.storage.errors import StorageError
from flurm.util.user_names import is_same_user
from protocol import code_snapshots as wire
from protocol.code_snapshots import InvalidSnapshotError
from protocol.data_sets import ReportDamagedSnapshots
from protocol.sizes import format_size

_Batch = Annotated[list[bytes], msgspec.Meta(max_length=wire.BATCH_CHUNKS)]

log = structlog.get_logger(__name__)


class _Owner(NamedTuple):
    """The user whose snapshots a request is about."""

    uid: int
    name: str | None


async def get_limits(request: Request, caller: Caller) -> Response:
    """Return the `Limits`."""
    await in_controller(request, references.check_usable)
    return json_response(_limits(config_of(request)))


async def put_manifest(request: Request, caller: Caller) -> Response:
    """Store a manifest, and return the positions of the missing chunks among its distinct ones."""
    config, owner, digest = config_of(request), _owner(request, caller), _digest(request)
    packed = await read_body(request, wire.MAX_MANIFEST_BYTES)
    # Another controller has accepted the snapshot, perhaps under earlier limits, and a job may depend on this copy.
    is_replica = wire.OWNER_HEADER in request.headers

    def needed() -> set[str]:
        by_owner = anyio.from_thread.run(lambda: in_controller(request, references.needed_snapshots, owner.uid))
        return by_owner.get(owner.uid, set())

    def is_needed_by_other() -> bool:
        return anyio.from_thread.run(lambda: in_controller(request, references.is_needed_by_other, *owner))

    def add(store: CodeStore) -> list[int]:
        manifest = wire.decode_manifest(digest, packed)
        if not is_replica:
            _check_limits(manifest, _limits(config))
        if owner.name:
            store.claim(owner.name, is_needed_by_other)
        quota_bytes, now_s = config.sync_quota << 20, int(time.time())
        missing = {*store.add_manifest(digest, packed, manifest, now_s, quota_bytes, needed, is_strict=not is_replica)}
        return [index for index, chunk in enumerate(manifest.chunk_sizes()) if chunk in missing] if missing else []

    return _binary(msgspec.msgpack.encode(await _with_store(request, owner, add, create=True)))


async def upload_chunks(request: Request, caller: Caller) -> Response:
    """Store a list of compressed chunks."""
    owner, chunks = _owner(request, caller), await _read_batch(request)
    try:
        await _with_store(request, owner, lambda store: store.add_chunks(chunks))
    except HttpError as error:
        if error.status != 404:
            raise
        raise HttpError(409, "a chunk does not belong to any of your snapshots") from None
    return _binary(b"")


async def commit(request: Request, caller: Caller) -> Response:
    """Respond once a majority of the controllers has a snapshot on disk."""
    config, owner, digest = config_of(request), _owner(request, caller), _digest(request)

    def load(store: CodeStore) -> replication.Copy:
        store.mark_used([digest], int(time.time()))
        return replication.Copy(Path(config.state_dir), owner.uid, digest)

    copy = await _with_store(request, owner, load)
    members = await in_controller(request, references.membership)
    try:
        await in_thread(replication.copy_to_majority, copy, config.member_name, await _peers(request), members)
    except replication.NoMajorityError as error:
        if not config.gateway_port:
            raise HttpError(501, "with several controllers, --sync needs gateway_port") from None
        raise HttpError(503, f"the snapshot cannot be copied to a majority of the controllers: {error}") from None
    return _binary(b"")


async def get_manifest(request: Request, caller: Caller) -> Response:
    """Return the compressed manifest of a complete snapshot."""
    owner, digest = _owner(request, caller), _digest(request)
    return _binary(await _with_store(request, owner, lambda store: store.read_packed_manifest(digest)))


async def download_chunks(request: Request, caller: Caller) -> Response:
    """Return the compressed chunks for a list of digests."""
    owner, digests = _owner(request, caller), await _read_batch(request)

    def read(store: CodeStore) -> bytes:
        chunks, size = [], 0
        for chunk in store.read_chunks(digests, checks=wire.UNCHECKED_HEADER not in request.headers):
            if (size := size + len(chunk)) > wire.MAX_BATCH_BODY_BYTES:
                raise HttpError(413, f"request at most {format_size(wire.BATCH_BYTES)} of chunks at a time")
            chunks.append(chunk)
        return msgspec.msgpack.encode(chunks)

    return _binary(await _with_store(request, owner, read))


async def maintain(request: Request, caller: Caller) -> Response:
    """Delete expired snapshots, copy those of unfinished jobs to all peers, and scrub. Return the problems."""
    needed = await in_controller(request, references.needed_snapshots, None)
    state_dir, peers = Path(config_of(request).state_dir), await _peers(request)
    problems = await in_thread(replication.maintain, state_dir, needed, peers)
    if await in_thread(repair.scrub_if_due, state_dir, needed, peers.values()):
        await _report_damage(request)
    return json_response(problems)


async def _report_damage(request: Request) -> None:
    """Have `flurm status` name this controller's disk."""
    config = config_of(request)
    text = f"code snapshots in {config.state_dir} were found damaged on {time.strftime('%Y-%m-%d')}; check that disk"
    with contextlib.suppress(HttpError):  # The log has it too.
        await in_controller(request, on_behalf.ask_leader, ReportDamagedSnapshots(config.member_name, text))


async def _peers(request: Request) -> dict[str, GatewayClient]:
    """Return the gateways of the other controllers by their names in the Raft membership."""
    config = config_of(request)
    if not config.gateway_port or len(config.all_controllers) == 1:
        return {}
    gateway = await peer_gateway(request)
    endpoints = zip(config.members(), gateway.endpoints, strict=False)
    return {name: gateway.only(endpoint) for name, endpoint in endpoints if name != config.member_name}


def _limits(config: Config) -> wire.Limits:
    return wire.Limits(config.sync_max_size << 20, config.sync_max_files, config.job_directory_days * 86400)


def _check_limits(manifest: wire.Manifest, limits: wire.Limits) -> None:
    if manifest.size > limits.max_bytes:
        raise HttpError(413, f"a snapshot may have at most {format_size(limits.max_bytes)} (sync_max_size)")
    if len(manifest.directories) + len(manifest.files) + len(manifest.links) > limits.max_files:
        raise HttpError(413, f"a snapshot may have at most {limits.max_files:,} files (sync_max_files)")


def _owner(request: Request, caller: Caller) -> _Owner:
    if (named := request.headers.get(wire.OWNER_HEADER)) is None:
        return _Owner(caller.uid, caller.compared_name)
    if not caller.is_daemon:
        raise HttpError(403, "only a controller may use another user's code snapshots")
    if not re.fullmatch("[0-9]{1,10}", named):
        raise HttpError(400, "the owner is not a uid")
    return _Owner(int(named), unquote(request.headers.get(wire.OWNER_NAME_HEADER, "")) or None)


def _digest(request: Request) -> str:
    digest: str = request.path_params["digest"]
    if not re.fullmatch(wire.DIGEST_PATTERN, digest):
        raise HttpError(400, "a snapshot is named by its SHA-256 in hexadecimal")
    return digest


async def _read_batch(request: Request) -> list[bytes]:
    body = await read_body(request, wire.MAX_BATCH_BODY_BYTES)
    try:
        return msgspec.msgpack.decode(body, type=_Batch)
    except msgspec.DecodeError as error:
        raise HttpError(400, f"the request is malformed: {error}") from None


async def _with_store[T](request: Request, owner: _Owner, work: Callable[[CodeStore], T], *, create: bool = False) -> T:
    """Run `work` with a user's store on a thread, and translate its errors.

    The store of another user with the same uid counts as missing. With `create`, `work` must claim it.
    """
    state_dir = Path(config_of(request).state_dir)

    def run() -> T:
        with open_store(state_dir, owner.uid, create=create) as store:
            if not (create or is_same_user(owner.name, store.owner_name)):
                raise SnapshotMissingError
            return work(store)

    try:
        return await in_thread(run)
    except InvalidSnapshotError as error:
        raise HttpError(400, str(error)) from None
    except SnapshotMissingError as error:
        raise HttpError(404, str(error)) from None
    except OtherOwnerError as error:
        raise HttpError(403, str(error)) from None
    except QuotaExceededError as error:
        raise HttpError(413, str(error)) from None
    except StorageError as error:
        log.error("cannot use the store of code snapshots", uid=owner.uid, reason=str(error))
        if isinstance(error, CorruptSnapshotError):
            needed: dict[int, set[str]] = {}
            with contextlib.suppress(HttpError):  # The peers send them within the hour.
                needed = await in_controller(request, references.needed_snapshots, owner.uid)
            repair.start_repair(state_dir, owner.uid, needed.get(owner.uid, ()), (await _peers(request)).values())
            await _report_damage(request)
        raise HttpError(503, str(error)) from None


def _binary(body: bytes) -> Response:
    return Response(body, media_type="application/octet-stream")
