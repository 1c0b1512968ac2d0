"""The handler for a batch of reading requests (`protocol.read_batch`).

Each item passes the access check and the handler of a request of its own. The file operations that these return are
then performed together, in one process for each user and set of groups.
"""

import errno
import os
import time
from collections import defaultdict
from collections.abc import Callable

import msgspec

from flurm.node import file_op_batch
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import DeferredResponse, FileOp, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.util.file_copy import operations
from flurm.util.tree_copy.store import READ_OPERATIONS
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import TO_NODE, CopiedOutput, CopyFiles, StoredCopy, decode_request, find_extension
from protocol.job_output import JobOutputRequest
from protocol.messages.launch import ForwardData
from protocol.messages.replies import ReturnCode
from protocol.read_batch import MAX_ITEM_BYTES, Answer, Item, ReadBatch

TIME_LIMIT_S = 10.0
_READING_OPERATIONS = {CopyFiles: ("find", "read"), StoredCopy: READ_OPERATIONS, CopiedOutput: ("read",)}
_PASSING_ERRORS = (Errno.ESLURMD_TOO_MANY_RPCS, errno.EAGAIN, file_op_batch.TOO_LARGE)
"""An item with one of these gets no answer."""

Handle = Callable[[RpcExchange, NodeSystem], Response | DeferredResponse | None]


def serve(handle: Handle, request: ReadBatch, exchange: RpcExchange, system: NodeSystem) -> DeferredResponse:
    """Answer a batch in the background. `handle` authorizes and serves one request."""

    def respond() -> Response:
        batch = _Batch(request, system)
        for index, item in enumerate(request.items):
            if batch.is_full:
                break
            record = _to_reading_request(item)
            inner = msgspec.structs.replace(exchange, record=record)
            batch.add(index, handle(inner, system) if record else rc_response(errno.EINVAL))
        data = msgspec.msgpack.encode(batch.finish())
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    return DeferredResponse(respond, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))


def _to_reading_request(item: Item) -> ForwardData | None:
    """Return an item as the body of a request, or None if a batch may not contain it."""
    record = ForwardData(item.address, len(item.data), item.data)
    row = find_extension(TO_NODE, record)
    if row is not None and row.request is JobOutputRequest:
        return record if decode_request(row, record) else None
    try:
        is_read = row is not None and operations.decode(item.data)[0].get("do") in _READING_OPERATIONS[row.request]
    except ValueError, KeyError:
        return None
    return record if is_read else None


class _Batch:
    """The answers so far, and the file operations that are still to be performed."""

    def __init__(self, request: ReadBatch, system: NodeSystem) -> None:
        self._system, self._room, self._deadline_s = system, request.max_bytes, time.monotonic() + TIME_LIMIT_S
        self._answers: list[Answer | None] = [None] * len(request.items)
        self._file_ops: dict[tuple[int, int, tuple[int, ...]], dict[int, FileOp]] = defaultdict(dict)

    @property
    def is_full(self) -> bool:
        return self._room <= 0 or time.monotonic() > self._deadline_s

    def add(self, index: int, response: Response | DeferredResponse | None) -> None:
        if isinstance(response, DeferredResponse) and (op := response.file_op):
            self._file_ops[op.request["uid"], op.request["gid"], tuple(op.request["gids"])][index] = op
            return
        body = response and (response.wait() if isinstance(response, DeferredResponse) else response).body
        if isinstance(body, ReturnCode):
            self._answer(index, body.return_code)
        elif isinstance(body, ForwardData):
            self._room -= len(body.data)
            self._answer(index, 0, body.address, body.data)

    def finish(self) -> list[Answer | None]:
        for (uid, gid, gids), ops in self._file_ops.items():
            if self.is_full:
                break
            limits = {"max_bytes": self._room, "max_item_bytes": MAX_ITEM_BYTES}
            batch = {"do": "batch", "uid": uid, "gid": gid, "gids": gids, "time_s": self._deadline_s - time.monotonic()}
            block = file_op_batch.encode_operations((op.request, op.block) for op in ops.values())
            error_number, reply = request_file_op(batch | limits, self._system, block)
            results = file_op_batch.decode_results(b"" if error_number else reply)
            for (index, op), (number, length, data) in zip(ops.items(), results, strict=False):
                self._room -= length
                self._answer(index, number, None if number else op.reply_address, data)
        return self._answers

    def _answer(self, index: int, error: int, address: str | None = None, data: bytes = b"") -> None:
        if error not in _PASSING_ERRORS and len(data) <= MAX_ITEM_BYTES:
            self._answers[index] = Answer(error, None if address is None else os.fsencode(address), data)
