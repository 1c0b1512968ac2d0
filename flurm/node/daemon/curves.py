"""The handlers of the requests in `protocol.curves`, and the progress that flurmd keeps between them.

The spool's record of a directory, and not the request, determines its path and the user as whom it is read.
"""

import errno
from collections.abc import Callable
from itertools import takewhile
from pathlib import Path
from typing import Any

import msgspec

from flurm.node import job_directory
from flurm.node.curve_files import MAX_REPLY_BYTES, Result, Work
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.curve_progress import ProgressStore
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.job_files import is_doubted
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import defer_file_op, request_file_op
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.curves import Curves, ReadCurves, ReadEvents
from protocol.errno import Errno
from protocol.job_files import DOUBTED, NO_DIRECTORY
from protocol.messages.launch import ForwardData

RunAsUser = Callable[[dict[str, object], bytes], tuple[int, bytes]]


def serve_curves(request: ReadCurves, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Read the curves of many job directories in the background, as their owner."""

    def respond() -> Response:
        spool_dir = Path(system.env.settings.spool_dir)
        records = find_own_records(request.directory_names, spool_dir, _caller(exchange, system))
        for name, record in records.items():
            record["is_doubted"] = is_doubted(spool_dir, name)
        try:
            found = read_many(
                request,
                records,
                system.env.curve_progress,
                lambda operation, block: request_file_op(operation, system, block),
            )
        except OSError as error:
            return rc_response(error.errno or errno.EIO)
        data = msgspec.json.encode(found)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))


def serve_events(request: ReadEvents, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Read what is new in the event files of a job directory in the background, as its owner."""
    name = request.directory_name
    if not (records := find_own_records([name], Path(system.env.settings.spool_dir), _caller(exchange, system))):
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    return defer_file_op(records[name] | {"do": "read_events"}, system, msgspec.json.encode(request))


def _caller(exchange: RpcExchange, system: NodeSystem) -> Identity | None:
    return None if exchange.identity.uid in system.env.settings.trusted_uids else exchange.identity


def find_own_records(names: list[str], spool_dir: Path, caller: Identity | None) -> dict[str, dict[str, Any]]:
    """Return the records of the caller's directories. For a trusted caller, given as None, the first names the user."""
    records = {name: record for name in names if (record := job_directory.load_record(spool_dir, name))}
    if caller is not None:
        return {name: record for name, record in records.items() if recorded_owner(record, caller) == caller.uid}
    uid = next((record["uid"] for record in records.values()), None)
    return {name: record for name, record in records.items() if record["uid"] == uid}


def read_many(
    request: ReadCurves, records: dict[str, dict[str, Any]], store: ProgressStore, run_as_user: RunAsUser
) -> list[Curves]:
    """Return the curves of the first directories. Those without a record count as missing. Raises OSError."""
    found = _read_as_owner(request, records, store, run_as_user) if records else {}
    found |= {name: Curves(error=DOUBTED) for name in found if records[name].get("is_doubted")}
    covered = takewhile(lambda name: name in found or name not in records, request.directory_names)
    return [found.get(name) or Curves(error=NO_DIRECTORY) for name in covered]


def _read_as_owner(
    request: ReadCurves, records: dict[str, dict[str, Any]], store: ProgressStore, run_as_user: RunAsUser
) -> dict[str, Curves]:
    first = next(iter(records.values()))
    with store.turn_of(uid := first["uid"]):
        directories, size = [], 0
        for record in records.values():
            if size > MAX_REPLY_BYTES:
                break
            directories.append((record["path"], known := store.get(uid, f"{record['path']}/{request.path}")))
            size += len(known)
        error_number, data = run_as_user(
            first | {"do": "read_curves"}, msgspec.msgpack.encode(Work(request, directories))
        )
        if error_number:
            raise OSError(error_number, "cannot read the files")
        results = msgspec.msgpack.decode(data, type=list[Result])
        for (path, _), result in zip(directories, results, strict=False):
            store.put(uid, f"{path}/{request.path}", result.progress)
    return {name: result.curves for name, result in zip(records, results, strict=False)}
