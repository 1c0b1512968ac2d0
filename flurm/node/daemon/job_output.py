"""The handler for `flurm logs` requests for a chunk of a job's output (`protocol.job_output`).

The job's owner may make them. A request names no path, and the file is read with the owner's permissions.
"""

import errno
import os
import time
from functools import partial
from pathlib import Path
from typing import Any

from flurm.node import spool, usage_history
from flurm.node.daemon.authorization import RpcAccess, authorization_error, recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import defer_file_op
from flurm.node.output_records import build_read_request, load_paths
from flurm.slurm.launch.spec import StepKey
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.job_output import JobOutputRequest
from protocol.job_waits import AwaitOutput
from protocol.messages.launch import ForwardData

MIN_CHECK_DELAY_S, MAX_CHECK_DELAY_S = 0.01, 0.125
"""How often a waiting request reads the file. The daemon cannot watch it, because only the user may look at it."""


def output_owner(request: JobOutputRequest, caller: Identity, system: NodeSystem) -> int | None:
    """Return the UID of the job whose output `flurm logs` requests, or None if it has not run here."""
    spool_dir = Path(system.env.settings.spool_dir)
    if request.stream == "pulls":  # Only a batch script's node has output paths.
        return next((pull["uid"] for pull in spool.read_pulls(spool_dir, request.job_id)), None)
    return recorded_owner(load_paths(spool_dir, request.job_id), caller)


def read_output(request: JobOutputRequest, system: NodeSystem) -> Response | DeferredResponse:
    """Respond with a chunk of a job's output, read in the background, or with its usage history or pulls."""
    spool_dir = Path(system.env.settings.spool_dir)
    if request.stream == "usage":
        lines = usage_history.read_usage_history(spool_dir, request.job_id)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(lines), lines))
    if request.stream == "pulls":
        names = os.fsencode("\n".join(pull["image"] for pull in spool.read_pulls(spool_dir, request.job_id)))
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(names), names))
    paths = load_paths(spool_dir, request.job_id)
    if paths is None:
        return rc_response(Errno.ESLURM_INVALID_JOB_ID)
    return _read_chunk(request, paths, system)


def await_output(request: AwaitOutput, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Respond once a run has new output or has ended."""

    def wait() -> Response:
        start_s = time.monotonic()
        while (response := _find_news(request, exchange.identity, system)) is None:
            waited_s = time.monotonic() - start_s
            if (left_s := request.wait_ms / 1000 - waited_s) <= 0:
                return rc_response(errno.ETIMEDOUT)
            if system.env.listener.is_draining:
                return rc_response(errno.EBUSY)
            time.sleep(min(max(waited_s / 8, MIN_CHECK_DELAY_S), MAX_CHECK_DELAY_S, left_s))
        return response

    return DeferredResponse(wait, partial(rc_response, errno.EBUSY), is_waiting=True)


def _find_news(request: AwaitOutput, caller: Identity, system: NodeSystem) -> Response | None:
    settings = system.env.settings
    if (paths := load_paths(spool_dir := Path(settings.spool_dir), request.job_id)) is None:
        return None  # The controller reports the start before the launch has arrived.
    get_owner = partial(recorded_owner, paths, caller)
    if denial := authorization_error(RpcAccess.OWNER, caller.uid, settings.trusted_uids, get_owner):
        return rc_response(denial)
    if paths.get("name") != StepKey(request.job_id, request.run).name:
        return None
    has_ended = _has_ended(spool_dir, paths)  # Before the read, which then gets all that was written.
    response = _read_chunk(JobOutputRequest(request.job_id, request.stream, request.offset), paths, system).wait()
    if isinstance(response.body, ForwardData):
        if len(response.body.data) != request.known_bytes:
            return response
    elif response != rc_response(errno.ENOENT):  # The job's directory may still be being prepared.
        return response
    return rc_response(Errno.ESLURM_ALREADY_DONE) if has_ended else None


def _has_ended(spool_dir: Path, paths: dict[str, Any]) -> bool:
    step: Path = spool_dir / paths.get("name", "")
    return (step / spool.STATUS).exists() or not step.exists()


def _read_chunk(request: JobOutputRequest, paths: dict[str, Any], system: NodeSystem) -> DeferredResponse:
    spool_dir = Path(system.env.settings.spool_dir)
    operation = build_read_request(spool_dir, paths, request.stream) | {"do": "read", "offset": request.offset}
    operation |= {"for_third_party": request.for_third_party, "for_status": request.for_status}
    if not system.env.settings.has_slurm_conf and _has_ended(spool_dir, paths):
        operation["needs_sync"] = True
    return defer_file_op(operation, system, reply_address=paths[request.stream])
