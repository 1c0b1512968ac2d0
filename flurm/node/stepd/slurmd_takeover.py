"""A stepd's replies to a slurmd that has replaced its flurmd.

The step's result can no longer be reported, so the stepd claims not to be running and the controller treats the job as
lost. slurmd is then asked to terminate the job and contacts every step in the spool. The stepd complies and keeps
slurmd waiting until the step is gone, so that the job's next run cannot overlap with it.
"""

import signal
from collections.abc import Callable

from flurm.node.stepd.control_socket import CommandHandler
from flurm.node.stepd.step_socket import AccessLevel, SocketHandler
from protocol.step_socket import StepSocketRequest, pack_uint32s

_NOT_RUNNING, _RUNNING = 0, 2
_TERM_KILL, _ABORT = 991, 997
_MAX_GRACE_S = 600.0
"""slurmd sends SIGKILL itself when KillWait expires."""
_GRACE_S_BY_SIGNAL = {signal.SIGTERM: _MAX_GRACE_S, _TERM_KILL: _MAX_GRACE_S, signal.SIGKILL: 0.0, _ABORT: 0.0}
"""Only terminating signals are listed. Others are pointless for a lost step."""


def slurmd_request_handlers(on_command: CommandHandler, is_terminating: Callable[[], bool]) -> dict[int, SocketHandler]:
    """Return a stepd's handlers for a slurmd that has replaced flurmd, keyed by request type.

    They answer the state, signal and terminate requests on the step's socket. `on_command` receives commands in
    flurmd's format.
    """

    def handle_signal(signum: int) -> bytes:
        """Terminate the step for a terminating signal, ignore any other, and return a success reply."""
        if signum in _GRACE_S_BY_SIGNAL:
            on_command({"do": "terminate", "grace_s": _GRACE_S_BY_SIGNAL[signum], "reason": ""})
        return pack_uint32s(0, 0)

    return {
        StepSocketRequest.STATE: SocketHandler(
            AccessLevel.ROOT, lambda: pack_uint32s(_RUNNING if is_terminating() else _NOT_RUNNING)
        ),
        StepSocketRequest.SIGNAL: SocketHandler(AccessLevel.ROOT, handle_signal, takes_number=True, is_last=True),
        StepSocketRequest.TERMINATE: SocketHandler(AccessLevel.ROOT, lambda: handle_signal(signal.SIGKILL)),
    }
