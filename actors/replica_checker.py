"""Replica checker: schedules the comparison of this controller's state with that of the other controllers.

Infos    CHECK from its own timer; RoundEnded from the thread that ran a round
Effects  runs one `ReplicaVerifier.run_round` at a time, in a helper thread
Errors   an unexpected exception in a round crashes the process once; if it recurs, health reports it as failing work
"""

from __future__ import annotations

from typing import Any

import msgspec

from flurm.controller.environment import ControllerEnvironment
from flurm.otp import GenServer, NoReply, Ok

CHECK = "check"
INTERVAL_S = 2.0


class RoundEnded(msgspec.Struct, frozen=True):
    """A message that one comparison of state with the other controllers ended, with its error if any."""

    error: Exception | None = None


class ReplicaChecker(GenServer[ControllerEnvironment]):
    """The actor that periodically compares this replica with its peers. It is idle on a standalone controller."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Schedule the first state comparison with the other controllers, unless this one is standalone."""
        if self.system.env.verifier is not None:
            self.send_after(INTERVAL_S, CHECK)
        return Ok(None)

    def handle_info(self, message: Any, state: None) -> NoReply:
        """Start a state comparison on a helper thread, or handle the end of one and schedule the next."""
        if message == CHECK:
            self.system.beside(self._run_round, "compares state checksums with other controllers")
        elif isinstance(message, RoundEnded):
            self.send_after(INTERVAL_S, CHECK)
            if message.error is not None:
                with self.system.env.failures.guard("state comparison"):
                    raise message.error
        return NoReply(state)

    def _run_round(self) -> None:
        """Compare state checksums with the other controllers once, then send RoundEnded to this actor.

        Runs on a helper thread.
        """
        assert self.system.env.verifier is not None
        try:
            self.system.env.verifier.run_round()
        except Exception as error:
            self.system.info(self.pid, RoundEnded(error))
        else:
            self.system.info(self.pid, RoundEnded())
