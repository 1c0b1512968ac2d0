"""The handler for requests about the copies that this node holds (`protocol.extensions.StoredCopy`).

The store is private to the daemon's user. A copy's owner is a name, so a holder needs no account for it. The owner may
read the copy, and only daemons may change it.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from pathlib import Path

from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.settings import FlurmdSettings
from flurm.slurm.sanitize import sanitize_text
from flurm.util.file_copy import operations
from flurm.util.tree_copy.calls import MAX_MESSAGE_BYTES, CopyError
from flurm.util.tree_copy.store import READ_OPERATIONS, Store
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import StoredCopy
from protocol.messages.launch import ForwardData

STORE_DIR = "copies"
_daemon_slots = threading.BoundedSemaphore(16)
"""Daemons share their threads for slow requests with the controllers, which must always find one."""


def open_store(settings: FlurmdSettings) -> Store:
    """Return this node's store."""
    return Store(Path(settings.spool_dir, STORE_DIR))


def is_owner(caller: Identity, owner: str) -> bool:
    """Return whether a caller has the name of a copy's owner. A uid never decides, because it differs between hosts."""
    return bool(caller.name) and caller.name == sanitize_text(owner)


def serve(request: StoredCopy, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Perform one operation on a copy in the background."""
    settings, caller = system.env.settings, exchange.identity
    if len(request.data) > MAX_MESSAGE_BYTES:
        return rc_response(errno.EMSGSIZE)

    def execute() -> bytes:
        store, (fields, data) = open_store(settings), operations.decode(request.data)
        if caller.uid not in settings.trusted_uids:
            if fields.get("do") not in READ_OPERATIONS:
                return CopyError(errno.EACCES, "only a node's daemon may change a copy").encode()
            if (head := store.head(request.name)) is None or not is_owner(caller, head.owner):
                return CopyError(errno.ENOENT, "there is no such copy").encode()
        return store.execute(request.name, fields, data)

    return in_background(execute, is_daemon=caller.uid in settings.trusted_uids)


def in_background(work: Callable[[], bytes], *, is_daemon: bool) -> DeferredResponse:
    """Return the response with the data that `work` computes from the store. It may raise OSError or ValueError."""

    def respond() -> Response:
        if is_daemon and not _daemon_slots.acquire(blocking=False):
            return rc_response(Errno.ESLURMD_TOO_MANY_RPCS)
        try:
            data = work()
        except OSError as error:
            return rc_response(error.errno or errno.EIO)
        except ValueError:
            return rc_response(errno.EINVAL)
        finally:
            if is_daemon:
                _daemon_slots.release()
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))
