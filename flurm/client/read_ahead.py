"""Reads from the nodes of many array tasks with one request to each node (`protocol.read_batch`).

A command takes the tasks in *windows*. For each, it has `ReadAhead` fetch the replies to the requests that it expects
to make, and then runs the code for a single task, whose requests find their replies here. Any other request goes to its
node as usual, so a wrong guess or a large file costs only time.
"""

import math
import os
import time
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import cache, partial
from typing import Any

import msgspec

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.nodes import find_holders
from flurm.client.steps.node_client import NodeClient
from flurm.util.threads import create_thread_pool
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import SLOW_TIMEOUT_S, encode_request
from protocol.job_copies import Holders
from protocol.job_output import JobOutputRequest
from protocol.messages import ForwardData
from protocol.read_batch import MAX_ITEMS, MAX_REPLY_BYTES, Answer, Item, ReadBatch
from protocol.request import Request

MIN_WINDOW, FIRST_WINDOW, MAX_WINDOW = 2, 32, 250
MAX_FETCH_BYTES, MAX_CONCURRENT_NODES = 32 << 20, 8
MAX_AGE_S, CONNECT_TIMEOUT_S = 30.0, 5.0
_UNREACHABLE = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR

NodeRequest = Request[Any] | JobOutputRequest


class ReadAhead:
    """The replies for one window of tasks. Any thread may ask for them, and one at a time may fetch."""

    def __init__(self, controller: ControllerClient, max_age_s: float = MAX_AGE_S) -> None:
        """Prepare to fetch replies, which are used for `max_age_s`."""
        self.controller, self._max_age_s = controller, max_age_s
        self._client_of = cache(lambda node: NodeClient(controller, [node], timeout_s=CONNECT_TIMEOUT_S))
        self._window, self._next_window, self._expires_s = FIRST_WINDOW, FIRST_WINDOW, -math.inf
        self._answers: dict[tuple[str, str | None, bytes], Answer] = {}
        self._facts: dict[Hashable, Any] = {}
        self._off, self._were_off, self._without_batches = set[str](), set[str](), set[str]()

    @property
    def has_expired(self) -> bool:
        """Whether the replies are too old to be used."""
        return time.monotonic() > self._expires_s

    def start_window(self) -> int:
        """Forget all replies, and return the number of tasks whose replies are likely to fit."""
        self._answers, self._facts, self._off, self._were_off = {}, {}, set(), self._off
        self._window, self._next_window = self._next_window, min(2 * self._next_window, MAX_WINDOW)
        return self._window

    def windows[T](self, tasks: Sequence[T]) -> Iterator[Sequence[T]]:
        """Yield the tasks window by window."""
        start = 0
        while start < len(tasks):
            yield tasks[start : (start := start + self.start_window())]

    def fetch(self, requests: Iterable[tuple[str, NodeRequest]]) -> None:
        """Fetch the replies to requests, each of which comes with the name of its node."""
        by_node = defaultdict[str, list[ForwardData]](list)
        for node, request in requests:
            if node not in self._without_batches and node not in self._off:
                by_node[node].append(encode_request(request))
        if by_node:
            max_bytes = min(MAX_REPLY_BYTES, MAX_FETCH_BYTES // len(by_node))
            with create_thread_pool("reads ahead from nodes", MAX_CONCURRENT_NODES) as pool:
                list(pool.map(partial(self._fetch_from, max_bytes), by_node, by_node.values()))
            self._expires_s = time.monotonic() + self._max_age_s

    def answer(self, node: str, record: ForwardData) -> ForwardData | RpcError | None:
        """Return what `NodeClient.request` would, or None if the request must be sent."""
        if self.has_expired:
            return None
        if (answer := self._answers.get((node, record.address, record.data))) is None:
            return RpcError(_UNREACHABLE) if node in self._off else None
        if answer.error:
            return RpcError(answer.error)
        address = None if answer.address is None else os.fsdecode(answer.address)
        return ForwardData(address, len(answer.data), answer.data)

    def is_off(self, node: str) -> bool:
        """Return whether a node has failed to answer in this window."""
        return node in self._off

    def remember[T](self, key: Hashable, find: Callable[[], T]) -> T:
        """Return the result of `find`, which is called once for each key and window."""
        facts = {} if self.has_expired else self._facts
        result: T = facts[key] if key in facts else facts.setdefault(key, find())
        return result

    def holders(self, node: str) -> Holders:
        """Return the nodes that may have a node's copies."""
        return self.remember(("holders", node), partial(find_holders, self.controller, node))

    def _fetch_from(self, max_bytes: int, node: str, records: list[ForwardData]) -> None:
        if node in self._were_off and self._is_down(node):
            self._off.add(node)  # Each window would wait for a timeout.
            return
        items = [Item(record.address or "", record.data) for record in records[:MAX_ITEMS]]
        reply = self._send(node, ReadBatch(items, max_bytes), SLOW_TIMEOUT_S)
        if isinstance(reply, list):
            pairs = zip(items, reply, strict=False)
            self._answers.update({(node, item.address, item.data): answer for item, answer in pairs if answer})
            self._adapt_window(reply, max_bytes)
        # A node that answers an empty batch is not off. One of the files has hung, which must not hide the others.
        elif reply and (self._is_down(node) or self._send(node, ReadBatch([]), CONNECT_TIMEOUT_S) is True):
            self._off.add(node)
        else:
            self._without_batches.add(node)

    def _is_down(self, node: str) -> bool:
        holders = self.holders(node)
        return bool(holders.nodes) and not holders.is_origin_up

    def _send(self, node: str, batch: ReadBatch, timeout_s: float) -> list[Answer | None] | bool:
        """Return the answers to a batch. If there are none, return whether the node did not respond at all."""
        try:
            body = encode_request(batch)
            reply = self._client_of(node).request(node, MessageType.REQUEST_FORWARD_DATA, body, timeout_s)
            if isinstance(reply, ForwardData):
                return msgspec.msgpack.decode(reply.data, type=list[Answer | None])
        except CommandError, RpcError, msgspec.DecodeError:  # The requests for single tasks report what is wrong.
            return False
        return isinstance(reply, RpcError) and reply.number == _UNREACHABLE and not reply.message

    def _adapt_window(self, answers: list[Answer | None], max_bytes: int) -> None:
        size = sum(len(answer.data) for answer in answers if answer)
        if not any(answers[-2:]) or size >= max_bytes:
            self._next_window = max(MIN_WINDOW, self._window // 2)
        elif 2 * size >= max_bytes:
            self._next_window = min(self._next_window, self._window)
