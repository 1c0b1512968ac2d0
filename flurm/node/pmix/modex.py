"""PMIx direct modex: a node fetches a remote task's data on demand from the node that runs it.

A request is framed and authenticated like a fence. Each node listens under its own secret, derived from the step's.
"""

from __future__ import annotations

import contextlib
import hmac
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING

from flurm.node.pmix.fences import FenceClient, FenceHub, encode_message

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import PmixSection
    from flurm.node.pmix.library import ModexHandler


def _node_secret(layout: PmixSection, node_id: int) -> bytes:
    return hmac.digest(bytes.fromhex(layout["secret"]), b"modex %d" % node_id, "sha256")


class ModexServer(FenceHub):
    """The server that gives a step's other nodes the data of this node's tasks."""

    def __init__(self, layout: PmixSection, node_id: int, read_local: ModexHandler) -> None:
        """Start listening. Raises OSError if no port is free."""
        self._read_local = read_local
        super().__init__(_node_secret(layout, node_id))

    def _add_contribution(self, node: socket.socket, fence_id: bytes, node_count: int, data: bytes) -> None:
        """Answer a request for the rank in `data`, once that task has committed its data."""

        def reply(result: bytes) -> None:
            """Send the task's data, unless the requesting node has finished."""
            with contextlib.suppress(OSError):
                node.sendall(encode_message(fence_id, node_count, result))

        self._read_local(int.from_bytes(data), reply)


class ModexClient:
    """Fetches the data of remote tasks, connecting to each node at the first request for it."""

    def __init__(self, layout: PmixSection, node_of: dict[int, int], on_failure: Callable[[str], None]) -> None:
        """Start without connections. `node_of` maps ranks to node IDs."""
        self._layout, self._node_of, self._on_failure = layout, node_of, on_failure
        self._clients: dict[int, FenceClient] = {}

    def fetch(self, rank: int, on_complete: Callable[[bytes], None]) -> None:
        """Pass a task's data to `on_complete` without blocking. An unknown rank has no data."""
        if (node_id := self._node_of.get(rank)) is None:
            on_complete(b"")
            return
        if node_id not in self._clients:
            host = (self._layout.get("hosts") or self._layout["nodes"])[node_id]
            self._clients[node_id] = FenceClient(host, _node_secret(self._layout, node_id), self._on_failure)
        self._clients[node_id].enter([rank], 1, rank.to_bytes(4), on_complete)
