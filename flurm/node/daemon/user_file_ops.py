"""flurmd's side of `flurm.node.user_file_ops`, which reads and writes files in a child running as the user."""

import errno
import json
import socket
from typing import cast

from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, FileOp, Response, rc_response
from flurm.node.user_file_ops import TIMEOUT_S
from flurm.portable.files import open_anonymous_file
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages.launch import ForwardData


def defer_file_op(op: FileOp, system: NodeSystem) -> DeferredResponse:
    """Return the response that performs an operation in the background, and has its data or its error."""

    def respond() -> Response:
        error_number, data = request_file_op(op.request, system, op.block)
        if error_number:
            return rc_response(error_number)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(op.reply_address, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS), op)


def request_file_op(request: dict[str, object], system: NodeSystem, block: bytes = b"") -> tuple[int, bytes]:
    """Read or write a file in a process that runs as the user, and return (errno or 0, data read).

    `request` names the operation, the user and the path, and `block` is the data to write. This blocks until the
    operation ends or times out.
    """
    reply_socket, child_end = socket.socketpair()
    with open_anonymous_file() as file, reply_socket, child_end:
        file.write(block)
        was_sent = system.call(
            m.STEPS, m.SendToZygote(json.dumps(request), (file.fileno(), child_end.fileno())), CALL_TIMEOUT_S
        )
        child_end.close()
        if not was_sent:
            return errno.EAGAIN, b""
        reply_socket.settimeout(cast("int", request.get("timeout_s", TIMEOUT_S)))
        try:
            error_number = int(reply_socket.recv(16) or errno.EIO)
        except TimeoutError:
            return errno.ETIMEDOUT, b""
        file.seek(len(block))
        return error_number, file.read()
