"""The handlers for the requests of `flurm cp` (`protocol.extensions.CopyFiles`) and `flurm results` (`ReadJobFiles`).

The job's owner may make them while the spool has a record of the job's directory or of its output. That record, and
not the request, determines the directory and the user as whom the files are read and written.
"""

import errno
import json
from collections.abc import Callable
from itertools import takewhile
from pathlib import Path
from typing import Any

import msgspec

from flurm.node import job_directory, output_records, spool
from flurm.node.copies import durability, ledger
from flurm.node.copies.durability import Durability
from flurm.node.copies.states import Stage
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import defer_file_op, request_file_op
from flurm.trees.calls import MAX_MESSAGE_BYTES
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import CopyFiles
from protocol.job_files import DOUBTED, MAX_FILE_BYTES, NO_DIRECTORY, JobFile, ReadJobFiles
from protocol.messages.launch import ForwardData


def directory_owner(request: CopyFiles, caller: Identity, system: NodeSystem) -> int | None:
    """Return the UID of the job whose directory a request names, or None if this node has no record of it."""
    return recorded_owner(_find_directory(request, system), caller)


def serve(request: CopyFiles, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Perform one operation of a copy in the background, as the job's owner."""
    if (directory := _find_directory(request, system)) is None:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    if len(request.data) > MAX_MESSAGE_BYTES:
        return rc_response(errno.EMSGSIZE)
    if request.directory_name:
        spool_dir = Path(system.env.settings.spool_dir)
        directory["is_doubted"] = is_doubted(spool_dir, request.directory_name)
        directory["is_in_use"] = bool(spool.list_unfinished_steps(spool_dir, directory["job_id"]))
    return defer_file_op(directory | {"do": "copy"}, system, request.data)


def is_doubted(spool_dir: Path, name: str) -> bool:
    """Return whether this node has restarted before the files of a directory on its own disk were synced."""
    return durability.find(spool_dir, name) is Durability.DOUBTED and _stage_of(spool_dir, name) is not Stage.SHARED


def _stage_of(spool_dir: Path, name: str) -> Stage | None:
    return getattr(ledger.load_copy(spool_dir, name), "stage", None)


def serve_many(request: ReadJobFiles, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Read a file of many job directories in the background, as their owner."""
    settings, caller = system.env.settings, exchange.identity

    def respond() -> Response:
        try:
            files = read_many(
                request, Path(settings.spool_dir), None if caller.uid in settings.trusted_uids else caller,
                lambda operation, block: request_file_op(operation, system, block),
            )  # fmt: skip
        except OSError as error:
            return rc_response(error.errno or errno.EIO)
        data = msgspec.json.encode(files)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))


def read_many(
    request: ReadJobFiles,
    spool_dir: Path,
    caller: Identity | None,
    run_as_user: Callable[[dict[str, object], bytes], tuple[int, bytes]],
) -> list[JobFile]:
    """Return the file of the first directories. Raises OSError.

    Those of another user count as missing. For a trusted caller, given as None, the first one determines the user.
    """
    owned: dict[str, dict[str, Any]] = {}
    uid = caller and caller.uid
    for name in request.directory_names:
        if record := job_directory.load_record(spool_dir, name):
            uid = record["uid"] if uid is None else uid
            if uid == (recorded_owner(record, caller) if caller else record["uid"]):
                owned[name] = record
    read: dict[str, JobFile] = {}
    if owned:
        operation = {"do": "read_small", "path": request.path, "max_bytes": MAX_FILE_BYTES}
        paths = json.dumps([record["path"] for record in owned.values()]).encode()
        error_number, data = run_as_user(next(iter(owned.values())) | operation, paths)
        if error_number:
            raise OSError(error_number, "cannot read the files")
        read = dict(zip(owned, msgspec.json.decode(data, type=list[JobFile]), strict=False))
    read |= {name: JobFile(error=DOUBTED) for name in read if is_doubted(spool_dir, name)}
    covered = takewhile(lambda name: name in read or name not in owned, request.directory_names)
    return [read.get(name, JobFile(error=NO_DIRECTORY)) for name in covered]


def _find_directory(request: CopyFiles, system: NodeSystem) -> dict[str, Any] | None:
    settings = system.env.settings
    if request.directory_name:
        return job_directory.load_record(Path(settings.spool_dir), request.directory_name)
    paths = output_records.load_paths(Path(settings.spool_dir), request.job_id)
    # A site's users cannot write to a node outside their jobs, and the working directory could be any directory.
    return paths and paths | {"path": paths["work_dir"], "is_read_only": settings.has_slurm_conf}
