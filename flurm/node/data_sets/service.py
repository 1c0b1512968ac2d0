"""The handlers of users' requests about data sets (`protocol.data_sets`).

Everybody may read a shared version, and only its owner a private one. The owner may write to a copy from when the
leader confirms the upload until its only commit, after which it never changes.
"""

import errno
from functools import partial
from pathlib import Path

import msgspec

from flurm.node.copies.service import in_background, is_owner, open_store
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment, NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.data_sets import holding, metadata
from flurm.node.data_sets.cache import Cache
from flurm.node.data_sets.leader import ask_leader
from flurm.slurm import name_service
from flurm.trees import messages as operations
from flurm.trees.blobs import DAMAGED
from flurm.trees.calls import MAX_MESSAGE_BYTES, CopyError, answer
from flurm.trees.listing import Head
from flurm.util.terminal_text import sanitize_text
from protocol.auth.identity import Identity
from protocol.data_sets import CacheData, CacheState, FindVersion, ListUsedVersions, UseDataCopy
from protocol.sizes import format_size

_UNKNOWN = "there is no such data set; it may have been removed"


def open_cache(env: NodeEnvironment) -> Cache:
    """Return this node's cache."""
    list_used = partial(ask_leader, env.controllers, ListUsedVersions(env.settings.node_name))
    return Cache(Path(env.settings.spool_dir), list_used)


def serve_copy(request: UseDataCopy, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Perform one operation of an upload or a download in the background."""
    if len(request.data) > MAX_MESSAGE_BYTES:
        return rc_response(errno.EMSGSIZE)

    perform = partial(perform_for, exchange.identity, request.id, system.env)
    return in_background(partial(answer, request.data, operations.StoreRequest, perform), is_daemon=False)


def perform_for(caller: Identity, version_id: str, env: NodeEnvironment, request: operations.StoreRequest) -> object:
    """Perform a request on a version's copy if the caller may. Raises CopyError, OSError or ValueError."""
    store, name = open_store(env.settings), holding.PREFIX + version_id
    if isinstance(request, operations.Open):
        return _open_upload(caller, version_id, env)
    if store.lacks_head(name):
        raise CopyError(DAMAGED, f"{store.root / name}/head is damaged")
    head = store.head(name)
    is_own = head is not None and _is_owner(caller, head.owner, env)
    if head is None or not (is_own or (head.labels.get("is_shared") and head.generation)):
        raise CopyError(errno.ENOENT, _UNKNOWN)
    if not isinstance(request, operations.StoreRead) and (head.generation or isinstance(request, operations.Create)):
        raise CopyError(errno.EROFS, "a version of a data set cannot be changed")
    # An uploader may not set the labels, which say who can read the version.
    return store.copy(name)(operations.Commit(request.pages) if isinstance(request, operations.Commit) else request)


def _open_upload(caller: Identity, version_id: str, env: NodeEnvironment) -> Head:
    store, cache, node = open_store(env.settings), open_cache(env), env.settings.node_name
    upload = ask_leader(env.controllers, FindVersion(version_id))
    if upload is None or not _is_owner(caller, upload.owner, env):
        raise CopyError(errno.ENOENT, _UNKNOWN)
    if upload.number or [holder.node for holder in upload.holders] != [node]:
        raise CopyError(errno.EROFS, "a version of a data set cannot be changed")
    needed = upload.size - holding.reusable_bytes(store, upload)
    cache.free_up(needed - cache.room_bytes())
    if needed > (room := cache.room_bytes()):
        text = f"no room: it needs {format_size(needed)}, and has {format_size(max(0, room))} beyond its reserve"
        raise CopyError(errno.ENOSPC, text)
    return holding.open_copy(store, upload)


def serve_cache(request: CacheData, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Tell a job where a version is, or have it fetched."""
    return in_background(lambda: msgspec.json.encode(_prepare(exchange.identity, request.id, system)), is_daemon=False)


def _prepare(caller: Identity, version_id: str, system: NodeSystem) -> CacheState:
    env, cache = system.env, open_cache(system.env)
    try:
        version = cache.find(version_id) or ask_leader(env.controllers, FindVersion(version_id))
        if version is None or not version.number or not (version.is_shared or _is_owner(caller, version.owner, env)):
            return CacheState(error=_UNKNOWN)
        if cache.find(version_id) and (damaged := metadata.check(cache.root / version_id)):
            text = f"{damaged[0]} is damaged on {env.settings.node_name}, and no holder has supplied it again"
            return CacheState(error=sanitize_text(text), may_recover=True)
        if path := cache.use(version, caller.uid):
            return CacheState(path, is_ready=True)
        if version_id not in ask_leader(env.controllers, ListUsedVersions(env.settings.node_name)):
            return CacheState(error="no job on this node has it as an input")
    except CopyError as error:
        return CacheState(error=str(error), may_recover=True)
    state: CacheState = system.call(m.STORAGE, m.FetchData(version, caller.uid), CALL_TIMEOUT_S)
    return state


def _is_owner(caller: Identity, owner: str, env: NodeEnvironment) -> bool:
    if caller.name is None and caller.uid in env.settings.trusted_uids:  # Root's credentials have no name.
        return name_service.user_name(caller.uid) == owner
    return is_owner(caller, owner)
