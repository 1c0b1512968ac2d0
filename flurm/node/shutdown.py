"""Detection of steps that were killed by a node shutdown.

At shutdown, init sends SIGTERM to every process. A job then dies, or traps the signal and exits with any status, so its
exit status says nothing about its work. Its stepd receives the same signal and records the step as `interrupted`. That
alone does not prove a shutdown, because an administrator can send SIGTERM too. The step counts as lost with its node
only if the node restarts before a controller has learned the result.
"""

import signal
import time
from collections.abc import Mapping
from typing import Any

from flurm.node import processes
from flurm.portable.machine import boot_id

SIGNAL_SKEW_S = 0.5
"""Init signals one process after another, so a task can exit this long before its stepd receives SIGTERM."""
MAX_SHUTDOWN_S = 900.0
"""A SIGTERM that the tasks survive for longer than this did not come from a shutdown."""
SIGTERM_STATUSES = (int(signal.SIGTERM), (128 + signal.SIGTERM) << 8)
"""The wait statuses of a process that SIGTERM killed, and of a shell whose command it killed."""


class SigtermWatch:
    """A record of whether a stepd received SIGTERM around the time when its tasks exited."""

    def __init__(self) -> None:
        """Start with no SIGTERM and no task exit recorded. The caller installs the signal handler."""
        self._signal_s: float | None = None
        self._exit_s: float | None = None

    def on_signal(self, signum: int, frame: object) -> None:
        """Record when the stepd received SIGTERM, which may indicate a node shutdown.

        A signal that comes well after the tasks have exited, for example during a TaskEpilog, is ignored.
        """
        if self._exit_s is None or self.remaining_skew_ms():
            self._signal_s = time.monotonic()

    def on_tasks_exited(self) -> None:
        """Record that the step's last task has exited."""
        self._exit_s = time.monotonic()

    def remaining_skew_ms(self) -> int:
        """Return how much longer a SIGTERM to the stepd would suggest that a shutdown ended its tasks.

        Init may signal the tasks before the stepd. The result is 0 while the tasks are running.
        """
        return 0 if self._exit_s is None else max(0, int((self._exit_s + SIGNAL_SKEW_S - time.monotonic()) * 1000))

    @property
    def interrupted(self) -> bool:
        """Whether the stepd received SIGTERM so recently that a node shutdown may have ended the step."""
        return self._signal_s is not None and time.monotonic() - self._signal_s < MAX_SHUTDOWN_S


def boot_record() -> dict[str, Any]:
    """Identify the current boot. A restarted container keeps the kernel's boot id, but has a new init process."""
    return {"boot": boot_id(), "init_start": processes.start_time(1)}


def killed_by_shutdown(started: Mapping[str, Any], status: Mapping[str, Any]) -> bool:
    """Return whether the spool records of a step show that it was interrupted and that the node restarted since."""
    # The stepds of earlier releases record neither `interrupted` nor `init_start`.
    interrupted = status.get("interrupted", status["wait_status"] in SIGTERM_STATUSES)
    return bool(interrupted) and any(started.get(key, value) != value for key, value in boot_record().items())
