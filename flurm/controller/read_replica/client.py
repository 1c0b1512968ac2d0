"""The controller's access to its read replica, for any actor or thread that may block."""

from collections.abc import Callable
from typing import Any

from flurm.controller.read_replica.messages import FEEDER, Answer, AwaitHistory, Read
from flurm.otp import OtpError, SystemPort
from flurm.util.threads import blocking_section
from flurm.util.work_time import charge_delegated

HISTORY_TIMEOUT_S = 5.0


class ReplicaClient:
    """The state of the read replica as its feeder publishes it, and the calls that reach it."""

    is_attached = False
    """Whether the state manager must report what it applies."""
    is_ready = False
    """Whether the replica has loaded the state and takes reads."""

    def __init__(self, system: SystemPort[Any]) -> None:
        """Reach the feeder of `system`."""
        self._system = system
        self.reads = 0
        """Changes with every read that a replica could serve, whether there is one or not."""

    def is_available(self) -> bool:
        """Note that there is a read to serve, and return whether the replica may take it."""
        self.reads += 1
        return self.is_ready

    def ask(self, function: Callable[..., Any], *args: Any) -> Answer | None:
        """Run `function(view, *args)` in the replica. Return None if it certainly did not run.

        There is no timeout: the controller would be no faster, and a replica that is frozen or stuck gets killed.
        """
        if not self.is_ready:
            return None
        try:
            with blocking_section():
                answer: Answer | None = self._system.call(FEEDER, Read(function, args), float("inf"))
        except OtpError:
            return Answer(has_failed=True)
        charge_delegated(answer.cpu_s if answer is not None else 0.0)
        return answer

    def run[T](self, function: Callable[..., T], *args: Any) -> T:
        """Return `function(system, *args)`, from the replica if it answers, or else computed here."""
        answer = self.ask(function, *args) if self.is_available() else None
        return function(self._system, *args) if answer is None or answer.has_failed else answer.value

    def await_history(self) -> None:
        """Wait a limited time for the replica to derive the accounting events of everything that has been applied."""
        try:
            self._system.call(FEEDER, AwaitHistory(), HISTORY_TIMEOUT_S)
        except OtpError:
            return
