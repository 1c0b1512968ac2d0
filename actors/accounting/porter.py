"""Porter: lets flurmdbd's clients in, as the connection handlers do in a controller.

Infos    LOOK, to itself
Effects  starts a session for each opening whose credential holds
Errors   a bug costs one connection
"""

from __future__ import annotations

import contextlib
from typing import Any

from actors.accounting.session import WAIT_S, admit
from actors.failures import Failures
from actors.net.listener import Listener
from flurm.accounting.keeper import Keeper
from flurm.otp import Environment, GenServer, NoReply, Ok
from protocol.auth import Authority
from protocol.persist import Form

LOOK = "look"


class DaemonEnvironment(Environment):
    """That of flurmdbd's processes."""

    listener: Listener
    authority: Authority
    accounts: Keeper
    failures: Failures


class Porter(GenServer[DaemonEnvironment]):
    """Has no state."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        self.info(self.pid, LOOK)
        return Ok(None)

    def handle_info(self, message: Any, state: None) -> NoReply:
        env = self.system.env
        if message == LOOK:
            if (arrival := env.listener.next(WAIT_S)) is not None:
                env.listener.served(arrival)
                with (
                    arrival.connection,
                    env.failures.of("accepting accounting connections"),
                    contextlib.suppress(OSError),
                ):
                    admit(arrival, Form.ACCOUNTING, self.system)
            self.info(self.pid, LOOK)
        return NoReply(state)
