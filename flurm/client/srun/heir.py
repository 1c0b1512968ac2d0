"""A process that outlives an srun which is killed, and ends what that has left: its job, or its step in another's."""

from __future__ import annotations

import contextlib
import os
import signal

from flurm.client.connection import Controller
from flurm.client.steps.names import name_of, step_named
from protocol.constants import MessageType
from protocol.messages import KillStep, StepId

__all__ = ["Heir"]


class Heir:
    """Made before there are threads. It reads a pipe to its end, and goes by the last line."""

    def __init__(self, controller: Controller) -> None:
        hear, self._tell = os.pipe()
        if os.fork() == 0:
            try:
                os.setsid()
                os.dup2(hear, 0)
                os.closerange(1, max(self._tell + 1, 256))
                with open(0) as told:
                    left = step_named(["", *told.read().splitlines()][-1])
                if left is not None:
                    controller.ask(MessageType.REQUEST_CANCEL_JOB_STEP, KillStep(left, signal=int(signal.SIGKILL)))
            finally:
                os._exit(0)
        os.close(hear)

    def leave(self, what: StepId | None) -> None:
        """This is to be ended if srun ends now; None: nothing."""
        with contextlib.suppress(OSError):
            os.write(self._tell, f"{'' if what is None else name_of(what)}\n".encode())
