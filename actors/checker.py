"""The base of the actors that run a check of this controller periodically.

Infos    CHECK from its own timer; RoundEnded from the thread that ran a round
Effects  runs one `run_round` at a time, in a helper thread
Errors   an unexpected exception in a round crashes the process once; if it recurs, health reports it as failing work
"""

from typing import Any

import msgspec

from flurm.controller.environment import ControllerEnvironment
from flurm.otp import GenServer, NoReply, Ok

CHECK = "check"


class RoundEnded(msgspec.Struct, frozen=True):
    """A message that one round of checks ended, with its error if any."""

    error: Exception | None = None


class Checker(GenServer[ControllerEnvironment]):
    """An actor that calls `run_round` with a pause of `interval_s` between the rounds."""

    vsn = 1
    interval_s = 2.0
    activity: str
    """The name under which health reports failing rounds."""
    purpose: str
    """The description of the helper thread."""

    def run_round(self) -> None:
        """Check once. This runs on a helper thread."""
        raise NotImplementedError

    def init(self, args: dict[str, Any]) -> Ok:
        """Schedule the first round."""
        self.send_after(self.interval_s, CHECK)
        return Ok(None)

    def handle_info(self, message: Any, state: None) -> NoReply:
        """Start a round on a helper thread, or handle the end of one and schedule the next."""
        if message == CHECK:
            self.system.beside(self._run_and_report, self.purpose)
        elif isinstance(message, RoundEnded):
            self.send_after(self.interval_s, CHECK)
            if message.error is not None:
                with self.system.env.failures.guard(self.activity):
                    raise message.error
        return NoReply(state)

    def _run_and_report(self) -> None:
        try:
            self.run_round()
        except Exception as error:
            self.system.info(self.pid, RoundEnded(error))
        else:
            self.system.info(self.pid, RoundEnded())
