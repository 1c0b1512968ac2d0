"""The transport between a cluster's controllers: msgpack frames over mutual TLS 1.3.

Traffic is split into three lanes (Raft, snapshots and calls) that do not delay each other. Start with `peers`.

- `frames`, `wire`: the frame format, lane limits and socket options.
- `link`, `listener`: outbound and inbound connections.
- `connection`, `outbox`: one connection's I/O thread and bounded send queue.
- `calls`: requests and responses.
- `identity`: certificates and peer authentication.
- `rate_limited_log`: warnings that are logged at most once a minute.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""

from flurm.controller.peers.calls import (
    PeerError,
    PeerRemoteError,
    PeerTimeoutError,
    PeerUnreachableError,
    Responder,
    TimeoutExtender,
)
from flurm.controller.peers.frames import FrameError, Lane
from flurm.controller.peers.peers import LaneStatus, Peers, PeerStatus

__all__ = [
    "FrameError",
    "Lane",
    "LaneStatus",
    "PeerError",
    "PeerRemoteError",
    "PeerStatus",
    "PeerTimeoutError",
    "PeerUnreachableError",
    "Peers",
    "Responder",
    "TimeoutExtender",
]
