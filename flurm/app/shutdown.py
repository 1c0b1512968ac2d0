"""Graceful shutdown: the steps that a controller takes before its supervision tree stops.

It transfers leadership if it is the leader, and then stops accepting clients. Connected clients still get replies, and
their writes are forwarded to the new leader. A rolling restart therefore causes only a short delay and no client
errors. Nothing here may prevent the shutdown, so each step has a timeout and failures are only logged.
"""

import time

import structlog

from flurm.config import Config
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha.membership import Membership
from flurm.net.server.listener import SILENT_CLIENT_TIMEOUT_S, Listener

DRAIN_TIMEOUT_S = 2.0
"""How long to wait for connected clients to get their replies."""
HANDOVER_TIMEOUT_S = 5.0
"""The time allowed for replies before a restart in place. New clients wait meanwhile, and give up after 10 s."""
TRANSFER_MARGIN_S = 0.5
"""Added to the election timeout, within which consensus itself reports a failed transfer."""

log = structlog.get_logger(__name__)


def leave_service(config: Config, members: Membership, listener: Listener) -> None:
    """Transfer leadership, then drain the client connections. Errors are logged, not raised."""
    try:
        _transfer_and_drain(config, members, listener)
    except Exception:
        log.exception("graceful shutdown failed")


def drain_for_restart(system: ControllerSystem) -> None:
    """Transfer leadership and answer the connected clients, but leave the sockets listening for the next release."""
    from flurm.net.server.http_servers import HttpServerGroup  # Startup loads the HTTP code last.

    env = system.env
    if isinstance(servers := env.published.http_servers, HttpServerGroup):
        servers.drain()
        servers.wait(HANDOVER_TIMEOUT_S)
    if not env.listener.is_open:
        return
    _transfer_leadership(env.config, Membership(system))
    deadline_s = time.monotonic() + SILENT_CLIENT_TIMEOUT_S
    if not env.listener.hand_over(HANDOVER_TIMEOUT_S, has_alternatives=len(env.published.members.voters) > 1):
        log.warning("restarting with client requests still unanswered", waited_s=HANDOVER_TIMEOUT_S)
    while system.which_children("flurm_accounting_sessions") and time.monotonic() < deadline_s:
        time.sleep(0.02)  # sacct and sacctmgr send several requests on one connection.


def _transfer_leadership(config: Config, members: Membership) -> None:
    """Hand over Raft leadership, if this controller has it."""
    if (successor := members.step_down(config.raft_election_timeout[1] / 1000 + TRANSFER_MARGIN_S)) is not None:
        log.info("leadership transferred before shutdown", to=successor)


def _transfer_and_drain(config: Config, members: Membership, listener: Listener) -> None:
    """Before shutdown, hand over any Raft leadership, then refuse new clients and await pending replies."""
    _transfer_leadership(config, members)
    if not listener.drain(DRAIN_TIMEOUT_S):
        log.warning(
            "shutting down with client requests still unanswered",
            waited_s=DRAIN_TIMEOUT_S,
            incomplete=listener.partial_count(),
        )
