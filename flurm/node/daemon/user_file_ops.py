"""flurmd's side of `flurm.node.user_file_ops`, which reads and writes files in a process of the user.

A process that has read a job's files stays for a while as an *agent* for its user's next requests. A request that finds
all of them busy starts another, so a file that hangs delays no other.
"""

import contextlib
import errno
import json
import socket
import threading
import time
from typing import Any

from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, Response, rc_response
from flurm.node.user_file_ops import AGENT_IDLE_S, AGENT_OPS, TIMEOUT_S
from flurm.portable.files import open_anonymous_file
from flurm.portable.sockets import message_pair, receive_message, send_message
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages.launch import ForwardData

_idle_agents: list[tuple[object, socket.socket, float]] = []
"""The spool and the identity of each agent, the connection to it, and until when it waits."""
_lock = threading.Lock()


def defer_file_op(
    request: dict[str, Any], system: NodeSystem, block: bytes = b"", reply_address: str | None = None
) -> DeferredResponse:
    """Return the response that performs an operation in the background, and has its data or its error."""

    def respond() -> Response:
        error_number, data = request_file_op(request, system, block)
        if error_number:
            is_still_syncing = error_number == errno.ETIMEDOUT and "needs_sync" in request
            return rc_response(errno.EAGAIN if is_still_syncing else error_number)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(reply_address, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))


def request_file_op(request: dict[str, Any], system: NodeSystem, block: bytes = b"") -> tuple[int, bytes]:
    """Read or write a file in a process that runs as the user, and return (errno or 0, data read).

    `request` names the operation, the user and the path, and `block` is the data to write. This blocks until the
    operation ends or times out.
    """
    key = system.env.settings.spool_dir, request["uid"], request["gid"], tuple(request["gids"])
    agent = _take_agent(key) if request["do"] in AGENT_OPS else None
    with open_anonymous_file() as file:
        file.write(block)
        if (channel := agent or _start(request, file.fileno(), system)) is None:
            return errno.EAGAIN, b""
        channel.settimeout(request.get("timeout_s", TIMEOUT_S))
        try:
            if agent:
                send_message(agent, json.dumps(request).encode(), [file.fileno()])
            reply = receive_message(channel, 16)[0]
        except TimeoutError:
            channel.close()
            return errno.ETIMEDOUT, b""
        except ConnectionError:
            reply = b""
        if reply and request["do"] in AGENT_OPS:
            with _lock:
                _idle_agents.append((key, channel, time.monotonic() + AGENT_IDLE_S))
        else:
            channel.close()
        if agent and not reply:  # It had ended. Each of its operations can be repeated.
            return request_file_op(request, system, block)
        file.seek(len(block))
        return int(reply or errno.EIO), file.read()


def _start(request: dict[str, Any], block_fd: int, system: NodeSystem) -> socket.socket | None:
    channel, child_end = message_pair()
    with child_end, contextlib.ExitStack() as on_failure:
        on_failure.enter_context(channel)
        if not system.call(
            m.STEPS, m.SendToZygote(json.dumps(request), (block_fd, child_end.fileno())), CALL_TIMEOUT_S
        ):
            return None
        on_failure.pop_all()
    return channel


def _take_agent(key: object) -> socket.socket | None:
    with _lock:
        while _idle_agents and _idle_agents[0][2] < time.monotonic():
            _idle_agents.pop(0)[1].close()
        index = next((index for index in reversed(range(len(_idle_agents))) if _idle_agents[index][0] == key), None)
        return None if index is None else _idle_agents.pop(index)[1]
