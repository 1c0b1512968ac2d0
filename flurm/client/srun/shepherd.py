"""A process that outlives a killed srun and ends its job, or its step in an existing job."""

import contextlib
import os
import signal

from flurm.client.connection import VERSION, ControllerClient
from flurm.client.errors import RpcError
from flurm.client.steps.step_ids import format_step_id, parse_step_id
from protocol import codec
from protocol.constants import NO_VAL, MessageType
from protocol.messages.interactive import AllocationComplete, KillStep, StepId


class Shepherd:
    """A forked process that ends srun's job or steps if srun is killed.

    Create it before starting any threads. It reads a pipe from srun until EOF, then ends the jobs and steps on the last
    line.
    """

    def __init__(self, controller: ControllerClient) -> None:
        """Fork a detached process that, when srun exits, ends the jobs and steps last set as targets.

        Call this before starting any threads.
        """
        codec.prepare(AllocationComplete, VERSION)  # This loads deferred code, which an upgrade may replace meanwhile.
        read_fd, self._write_fd = os.pipe()
        if os.fork() == 0:
            try:
                os.setsid()
                os.dup2(read_fd, 0)
                os.closerange(1, max(self._write_fd + 1, 256))
                with open(0) as pipe:
                    last_line = ["", *pipe.read().splitlines()][-1]
                for target in filter(None, map(parse_step_id, last_line.split())):
                    with contextlib.suppress(RpcError):
                        terminate_job_or_step(target, controller)
            finally:
                os._exit(0)
        os.close(read_fd)

    def set_targets(self, *targets: StepId) -> None:
        """Replace the set of jobs and steps to end if srun exits now."""
        with contextlib.suppress(OSError):
            os.write(self._write_fd, f"{' '.join(map(format_step_id, targets))}\n".encode())


def terminate_job_or_step(target: StepId, controller: ControllerClient) -> None:
    """Kill a step, or release a job's allocation. Raises RpcError.

    A job is released rather than killed because slurmctld would kill only its first component.
    """
    if target.step_id == NO_VAL:
        completion = AllocationComplete(job_id=target.job_id, job_rc=NO_VAL)
        controller.request(MessageType.REQUEST_COMPLETE_JOB_ALLOCATION, completion)
    else:
        controller.request(MessageType.REQUEST_CANCEL_JOB_STEP, KillStep(target, signal=int(signal.SIGKILL)))
