"""A process that outlives an srun which is killed, and ends what that has left: its job, or its step in another's."""

from __future__ import annotations

import contextlib
import os
import signal

from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.steps.names import name_of, step_named
from protocol.constants import NO_VAL, MessageType
from protocol.messages import AllocationComplete, KillStep, StepId

__all__ = ["Heir", "end"]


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
                    last = ["", *told.read().splitlines()][-1]
                for left in filter(None, map(step_named, last.split())):
                    with contextlib.suppress(Refused):
                        end(left, controller)
            finally:
                os._exit(0)
        os.close(hear)

    def leave(self, *what: StepId) -> None:
        """These, and no others, are to be ended if srun ends now."""
        with contextlib.suppress(OSError):
            os.write(self._tell, f"{' '.join(map(name_of, what))}\n".encode())


def end(left: StepId, controller: Controller) -> None:
    """A step is killed. A job is given back, as slurmctld would kill its first part alone. Raises Refused."""
    if left.step_id == NO_VAL:
        over = AllocationComplete(job_id=left.job_id, job_rc=NO_VAL)
        controller.ask(MessageType.REQUEST_COMPLETE_JOB_ALLOCATION, over)
    else:
        controller.ask(MessageType.REQUEST_CANCEL_JOB_STEP, KillStep(left, signal=int(signal.SIGKILL)))
