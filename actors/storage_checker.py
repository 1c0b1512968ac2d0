"""Storage checker: schedules the checks and repairs of this controller's files.

Infos    CHECK from its own timer; RoundEnded from the thread that ran a round
Effects  runs one `Scrubber.run_round` at a time, in a helper thread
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
    """A message that one round of storage checks ended, with its error if any."""

    error: Exception | None = None


class StorageChecker(GenServer[ControllerEnvironment]):
    """The actor that periodically looks for corrupt files and continues their repair."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Schedule the first round of storage checks."""
        self.send_after(INTERVAL_S, CHECK)
        return Ok(None)

    def handle_info(self, message: Any, state: None) -> NoReply:
        """Start a round of storage checks on a helper thread, or handle the end of one and schedule the next."""
        if message == CHECK:
            self.system.beside(self._run_round, "checks and repairs the storage")
        elif isinstance(message, RoundEnded):
            self.send_after(INTERVAL_S, CHECK)
            if message.error is not None:
                with self.system.env.failures.guard("storage check"):
                    raise message.error
        return NoReply(state)

    def _run_round(self) -> None:
        try:
            self.system.env.scrubber.run_round()
        except Exception as error:
            self.system.info(self.pid, RoundEnded(error))
        else:
            self.system.info(self.pid, RoundEnded())
