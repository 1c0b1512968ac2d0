"""The handler of the request to look at a job's working directory (`flurm.controller.directory_checks`).

It looks as the sender, in a process with a short time limit, so the answer shows nothing that the sender could not see.
"""

import errno

from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import defer_file_op
from flurm.slurm.local_accounts import describe_local_user
from flurm.slurm.sanitize import restore_text
from protocol.errno import Errno
from protocol.extensions import LookAtDirectory
from protocol.work_directories import LOOK_TIMEOUT_S


def serve(request: LookAtDirectory, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Answer in the background with the sender's view of a path."""

    def respond() -> Response:
        # The name service may be slow too.
        if (user := describe_local_user(exchange.identity.uid)) is None:
            return rc_response(errno.EACCES)
        words = request.words and [*map(restore_text, request.words)]
        fields = {"path": restore_text(request.path), "words": words, "homes": request.homes}
        return defer_file_op(user | fields | {"do": "look", "timeout_s": LOOK_TIMEOUT_S}, system).wait()

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))
