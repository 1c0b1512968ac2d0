"""Graceful shutdown: the steps that a controller takes before its supervision tree stops.

It transfers leadership if it is the leader, and then stops accepting clients. Connected clients still get replies, and
their writes are forwarded to the new leader. A rolling restart therefore causes only a short delay and no client
errors. Nothing here may prevent the shutdown, so each step has a timeout and failures are only logged.
"""

from __future__ import annotations

import structlog

from flurm.config import Config
from flurm.controller.ha.membership import Membership
from flurm.net.server.listener import Listener

DRAIN_TIMEOUT_S = 2.0
"""How long to wait for connected clients to get their replies."""
TRANSFER_MARGIN_S = 0.5
"""Added to the election timeout, within which consensus itself reports a failed transfer."""

log = structlog.get_logger(__name__)


def leave_service(config: Config, members: Membership, listener: Listener) -> None:
    """Transfer leadership, then drain the client connections. Errors are logged, not raised."""
    try:
        _transfer_and_drain(config, members, listener)
    except Exception:
        log.exception("graceful shutdown failed")


def _transfer_and_drain(config: Config, members: Membership, listener: Listener) -> None:
    """Before shutdown, hand over any Raft leadership, then refuse new clients and await pending replies."""
    successor = members.step_down(config.raft_election_timeout[1] / 1000 + TRANSFER_MARGIN_S)
    if successor is not None:
        log.info("leadership transferred before shutdown", to=successor)
    if not listener.drain(DRAIN_TIMEOUT_S):
        log.warning(
            "shutting down with client requests still unanswered",
            waited_s=DRAIN_TIMEOUT_S,
            incomplete=listener.partial_count(),
        )
