"""The handler for a batch of reading requests (`protocol.read_batch`).

Each item passes the access check and the handler of a request of its own.
"""

import errno
import os
import time
from collections.abc import Callable

import msgspec

from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.trees.messages import Find, Read, StoreRead, decode
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import TO_NODE, CopiedOutput, CopyFiles, StoredCopy, decode_request, find_extension
from protocol.job_copies import ReadOutput
from protocol.job_output import JobOutputRequest
from protocol.messages.launch import ForwardData
from protocol.messages.replies import ReturnCode
from protocol.read_batch import MAX_ITEM_BYTES, Answer, Item, ReadBatch

TIME_LIMIT_S = 10.0
_READING_OPERATIONS = {CopyFiles: Find | Read, StoredCopy: StoreRead, CopiedOutput: ReadOutput}
_PASSING_ERRORS = (Errno.ESLURMD_TOO_MANY_RPCS, errno.EAGAIN)
"""An item with one of these gets no answer."""

Handle = Callable[[RpcExchange, NodeSystem], Response | DeferredResponse | None]


def serve(handle: Handle, request: ReadBatch, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Answer a batch in the background. `handle` authorizes and serves one request."""

    def respond() -> Response:
        answers: list[Answer | None] = [None] * len(request.items)
        room, deadline_s = request.max_bytes, time.monotonic() + TIME_LIMIT_S
        for index, item in enumerate(request.items):
            if room <= 0 or time.monotonic() > deadline_s:
                break
            record = _to_reading_request(item)
            response = (
                handle(msgspec.structs.replace(exchange, record=record), system)
                if record
                else rc_response(errno.EINVAL)
            )
            body = response and (response.wait() if isinstance(response, DeferredResponse) else response).body
            if isinstance(body, ReturnCode) and body.return_code not in _PASSING_ERRORS:
                answers[index] = Answer(body.return_code)
            elif isinstance(body, ForwardData):
                room -= len(body.data)
                address = None if body.address is None else os.fsencode(body.address)
                answers[index] = Answer(0, address, body.data) if len(body.data) <= MAX_ITEM_BYTES else None
        data = msgspec.msgpack.encode(answers)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))


def _to_reading_request(item: Item) -> ForwardData | None:
    """Return an item as the body of a request, or None if a batch may not contain it."""
    record = ForwardData(item.address, len(item.data), item.data)
    row = find_extension(TO_NODE, record)
    if row is not None and row.request is JobOutputRequest:
        return record if decode_request(row, record) else None
    try:
        return record if row is not None and decode(item.data, _READING_OPERATIONS[row.request]) else None
    except ValueError, KeyError:
        return None
