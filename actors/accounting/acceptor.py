"""Accepts flurmdbd's client connections, as the connection handlers do in a controller.

Infos    POLL from itself
Effects  starts a session for each connection with a valid credential
Errors   a bug affects only one connection
"""

import contextlib
from typing import Any

from actors.accounting.session import POLL_TIMEOUT_S, accept_connection
from flurm.accounting.backend import AccountingBackend
from flurm.controller.failure_tracker import FailureTracker
from flurm.net.server.listener import Listener
from flurm.otp import Environment, GenServer, NoReply, Ok
from protocol.auth import Authenticator
from protocol.persist import PersistTarget

POLL = "poll"


class DbdEnvironment(Environment):
    """The listener, authenticator, backend and failure tracker shared by the accounting daemon's actors."""

    listener: Listener
    authority: Authenticator
    accounts: AccountingBackend
    failures: FailureTracker


class ConnectionAcceptor(GenServer[DbdEnvironment]):
    """The stateless actor that accepts flurmdbd's connections."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start polling the accounting daemon's listener for connections."""
        self.info(self.pid, POLL)
        return Ok(None)

    def handle_info(self, message: Any, state: None) -> NoReply:
        """Wait briefly for an accounting connection, start a session for it, and poll again."""
        env = self.system.env
        if message == POLL:
            if (arrival := env.listener.next(POLL_TIMEOUT_S)) is not None:
                env.listener.release(arrival)
                with (
                    arrival.connection,
                    env.failures.guard("accepting accounting connections"),
                    contextlib.suppress(OSError),
                ):
                    accept_connection(arrival, PersistTarget.ACCOUNTING, self.system)
            self.info(self.pid, POLL)
        return NoReply(state)
