"""The handler for requests about the copies that this node holds (`StoredCopy` and `CopiedOutput`).

The store is private to the daemon's user. A copy's owner is a name, so a holder needs no account for it. The owner may
read the copy, and only daemons may change it.
"""

import errno
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

from flurm.node.copies.cleanup import CopyCleaner
from flurm.node.copies.output_store import OutputStore
from flurm.node.daemon import messages as m
from flurm.node.daemon.allocation_check import list_job_phases, query_job_phase
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.settings import FlurmdSettings
from flurm.slurm.sanitize import sanitize_text
from flurm.trees import messages as operations
from flurm.trees.calls import MAX_MESSAGE_BYTES, CopyError, answer
from flurm.trees.store import Store
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.directory_cleanup import Reply, Request
from protocol.errno import Errno
from protocol.extensions import CopiedOutput, StoredCopy
from protocol.job_copies import Appended, AppendOutput, OutputChunk, ReadOutput, SendAgain
from protocol.messages.launch import ForwardData

STORE_DIR, OUTPUT_DIR = "copies", "_output"
_daemon_slots = threading.BoundedSemaphore(16)
"""Daemons share their threads for slow requests with the controllers, which must always find one."""


def open_store(settings: FlurmdSettings) -> Store:
    """Return this node's store."""
    return Store(Path(settings.spool_dir, STORE_DIR))


def open_output_store(settings: FlurmdSettings) -> OutputStore:
    """Return this node's store of output. No copy of a directory can have its name."""
    return OutputStore(Path(settings.spool_dir, STORE_DIR, OUTPUT_DIR))


def open_cleaner(system: NodeSystem) -> CopyCleaner:
    """Return the object that lists and deletes the copies on this node."""
    settings = system.env.settings
    query_phase, list_phases = partial(query_job_phase, system=system), partial(list_job_phases, system=system)
    return CopyCleaner(open_store(settings), open_output_store(settings), query_phase, list_phases)


def is_owner(caller: Identity, owner: str) -> bool:
    """Return whether a caller has the name of a copy's owner. A uid never decides, because it differs between hosts."""
    return bool(caller.name) and caller.name == sanitize_text(owner)


def serve(request: StoredCopy, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Perform a request on a copy in the background."""
    settings, caller = system.env.settings, exchange.identity
    if len(request.data) > MAX_MESSAGE_BYTES:
        return rc_response(errno.EMSGSIZE)

    def perform(operation: operations.StoreRequest) -> object:
        store = open_store(settings)
        if caller.uid not in settings.trusted_uids:
            if not isinstance(operation, operations.StoreRead):
                raise CopyError(errno.EACCES, "only a node's daemon may change a copy")
            if not is_owner(caller, store.copy(request.name)(operations.GetHead()).owner):
                raise CopyError(errno.ENOENT, "there is no such copy")
        return store.copy(request.name)(operation)

    work = partial(answer, request.data, operations.StoreRequest, perform)
    return in_background(work, is_daemon=caller.uid in settings.trusted_uids)


def serve_output(request: CopiedOutput, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Read the copy of an output file from an `offset`, or append to the copies of several `files`."""
    settings, caller = system.env.settings, exchange.identity
    is_daemon = caller.uid in settings.trusted_uids

    def perform(operation: ReadOutput | AppendOutput) -> object:
        store = open_output_store(settings)
        if isinstance(operation, AppendOutput):
            if not is_daemon:
                raise CopyError(errno.EACCES, "only a node's daemon may change a copy")
            return Appended(store.append(operation.files, operation.data))
        header = store.header(operation.job_id, request.origin, operation.stream)
        if header is None or not (is_daemon or is_owner(caller, header.owner)):
            raise CopyError(errno.ENOENT, "there is no such copy")
        return OutputChunk(header, b"" if operation.offset is None else store.read(header, operation.offset))

    return in_background(partial(answer, request.data, ReadOutput | AppendOutput, perform), is_daemon=is_daemon)


def serve_send_again(request: SendAgain, exchange: RpcExchange, system: NodeSystem) -> Response:
    """Pass on a holder's request for a copy that it has found damaged."""
    system.cast(m.COPIES, request)
    return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, 0, b""))


def serve_cleanup(request: Request, caller: Identity, system: NodeSystem) -> Reply:
    """List or delete the caller's copies, or for root those of the user whom the request names."""
    owner = Identity(0, 0, name=request.user or None) if caller.uid in system.env.settings.trusted_uids else caller
    try:
        return open_cleaner(system).answer(request, partial(is_owner, owner))
    except OSError as error:
        return Reply(error=f"cannot use the copies: {error.strerror}")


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
