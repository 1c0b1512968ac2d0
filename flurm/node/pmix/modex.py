"""PMIx direct modex: a node fetches a remote task's data on demand from the node that runs it.

A request is framed and authenticated like a fence. Each node listens under its own secret, derived from the step's.
"""

import contextlib
import hmac
import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from flurm.node.pmix.fences import CONNECT_TIMEOUT_S, FenceClient, FenceHub, encode_message, pin_for

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import PmixSection
    from flurm.node.pmix.library import ModexHandler

STARTED_TIMEOUT_S = 15.0
"""How long to try to connect to a node that is known to have started."""


def _node_secret(layout: PmixSection, node_id: int) -> bytes:
    return hmac.digest(bytes.fromhex(layout["secret"]), b"modex %d" % node_id, "sha256")


class ModexServer(FenceHub):
    """The server that gives a step's other nodes the data of this node's tasks."""

    def __init__(self, layout: PmixSection, node_id: int, read_local: ModexHandler) -> None:
        """Start listening. Raises OSError if no port is free."""
        self._read_local = read_local
        super().__init__(_node_secret(layout, node_id), identity=layout.get("identity", ""))

    def _add_contribution(self, node: socket.socket, fence_id: bytes, node_count: int, data: bytes) -> None:
        """Answer a request for the rank in `data`, once that task has committed its data."""

        def reply(result: bytes) -> None:
            """Send the task's data, unless the requesting node has finished."""
            with contextlib.suppress(OSError):
                node.sendall(encode_message(fence_id, node_count, result))

        self._read_local(int.from_bytes(data), reply)


class _RemoteNode:
    """The connection to one node. Once it has failed, all requests for that node complete without data."""

    def __init__(self, host: str, secret: bytes, pin: str, connect_timeout_s: float) -> None:
        """Set up the connection, which is opened at the first request."""
        self._pending: dict[object, Callable[[bytes], None]] = {}
        self._has_failed = False
        self._client = FenceClient(host, secret, self._fail, pin)
        self._client.connect_timeout_s = connect_timeout_s

    def fetch(self, rank: int, on_complete: Callable[[bytes], None]) -> None:
        """Request a task's data. `on_complete` is called exactly once."""
        self._pending[key := object()] = on_complete  # Before the check, so that a concurrent failure finds it.
        if self._has_failed:
            self._complete(key, b"")
        else:
            self._client.enter([rank], 1, rank.to_bytes(4), partial(self._complete, key))

    def _complete(self, key: object, data: bytes) -> None:
        if on_complete := self._pending.pop(key, None):
            on_complete(data)

    def _fail(self, reason: str) -> None:
        # A node's server exits with its last task, which is no reason to abort the step. PMIx_Get returns the error.
        self._has_failed = True
        for key in self._pending.copy():
            self._complete(key, b"")


class ModexClient:
    """Fetches the data of remote tasks, connecting to each node at the first request for it."""

    def __init__(self, layout: PmixSection, node_of: dict[int, int]) -> None:
        """Start without connections. `node_of` maps ranks to node IDs."""
        self._layout, self._node_of = layout, node_of
        self._nodes: dict[int, _RemoteNode] = {}
        self._connect_timeout_s = CONNECT_TIMEOUT_S

    def mark_all_started(self) -> None:
        """Record that all nodes have started, so one that refuses connections has finished and is not just late."""
        self._connect_timeout_s = STARTED_TIMEOUT_S

    def fetch(self, rank: int, on_complete: Callable[[bytes], None]) -> None:
        """Pass a task's data to `on_complete` without blocking. An unknown rank or a finished node has no data."""
        if (node_id := self._node_of.get(rank)) is None:
            on_complete(b"")
            return
        if node_id not in self._nodes:
            host = (self._layout.get("hosts") or self._layout["nodes"])[node_id]
            secret, pin = _node_secret(self._layout, node_id), pin_for(self._layout, host)
            self._nodes[node_id] = _RemoteNode(host, secret, pin, self._connect_timeout_s)
        self._nodes[node_id].fetch(rank, on_complete)
