"""The handler for `flurm logs` requests for a chunk of a job's output (`protocol.job_output`).

The job's owner may make them. A request names no path, and the file is read with the owner's permissions.
"""

import os
from pathlib import Path

from flurm.node import spool, usage_history
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, rc_response
from flurm.node.daemon.user_file_ops import defer_file_op
from flurm.node.output_records import build_read_request, load_paths
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.job_output import JobOutputRequest
from protocol.messages.launch import ForwardData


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
    operation = build_read_request(spool_dir, paths, request.stream) | {"do": "read", "offset": request.offset}
    operation |= {"for_third_party": request.for_third_party, "for_status": request.for_status}
    step = spool_dir / paths.get("name", "")
    if not system.env.settings.has_slurm_conf and ((step / spool.STATUS).exists() or not step.exists()):
        operation["needs_sync"] = True
    return defer_file_op(operation, system, reply_address=paths[request.stream])
