"""Termination, suspension and memory enforcement for a step's processes."""

import os
import signal
import time
from typing import TYPE_CHECKING

from flurm.node import processes
from flurm.node.cgroups import Cgroup, memory_limit_mib

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


MEMORY_CHECK_INTERVAL_S = 1.0
UNKILLABLE_TIMEOUT_S = 60.0
SUSPEND_GRACE_S = 2.0
KILL_RETRY_DELAY_S = 1.0


class StepTerminator:
    """The signals and timers that terminate, suspend and memory-limit the descendants of a stepd."""

    def __init__(self, plan: StepPlan, cgroup: Cgroup | None) -> None:
        """Read a step's memory limit and UnkillableStepTimeout from its plan.

        Periodic memory checks are scheduled if the step has a limit that `cgroup` does not enforce.
        """
        self.killed_s: float | None = None
        self._oom_kills = 0
        self.helper_pids: set[int] = set()
        """The stepd's helper processes. Their memory is mostly shared with the stepd and does not count for the job."""
        self.epilog_pid = 0
        """The process that runs a task's epilogs.

        Epilogs must also clean up after a terminated step, so they are spared for half of UnkillableStepTimeout after
        the other processes are killed.
        """
        self.keeper_pid = 0
        """The process that holds the step's container. It and its descendants must outlast the tasks."""
        self._cgroup = cgroup
        self._memory_mib = memory_limit_mib(plan, "memory_mib")
        self._unkillable_s = float(plan.get("programs", {}).get("unkillable_s", UNKILLABLE_TIMEOUT_S))
        self._kill_at_s: float | None = None
        self._stop_at_s: float | None = None
        self._is_suspended = False
        watches_memory = bool(self._memory_mib) and not (cgroup and cgroup.limits_memory)
        self._memory_check_s = time.monotonic() + MEMORY_CHECK_INTERVAL_S if watches_memory else None

    @property
    def unkillable_deadline_s(self) -> float:
        """The monotonic time at which UnkillableStepTimeout expires, counted from the first SIGKILL or now."""
        return (self.killed_s or time.monotonic()) + self._unkillable_s

    @property
    def is_unkillable(self) -> bool:
        """Whether UnkillableStepTimeout has expired since the first SIGKILL."""
        return self.killed_s is not None and time.monotonic() > self.unkillable_deadline_s

    @property
    def can_spare_epilog(self) -> bool:
        """Whether less than half of UnkillableStepTimeout has passed since the first SIGKILL, if any."""
        return self.killed_s is None or time.monotonic() < self.killed_s + self._unkillable_s / 2

    @property
    def is_terminating(self) -> bool:
        """Whether termination of the step has been requested."""
        return self._kill_at_s is not None

    def list_parents(self) -> list[int]:
        """Return the processes whose children are the step's tasks and orphans."""
        return [os.getpid()]

    def all_pids(self) -> list[int]:
        """Return the PIDs of the step's processes."""
        return processes.descendants(os.getpid())

    def pids_except_epilogs(self) -> list[int]:
        """Return the PIDs that receive signals sent to the step: all except task epilogs and the container's keeper."""
        pids = self.all_pids()
        spared = {
            pid for root in (self.epilog_pid, self.keeper_pid) if root for pid in (root, *processes.descendants(root))
        }
        return [pid for pid in pids if pid not in spared]

    def oom_kills(self) -> int:
        """Return the number of OOM kills: the kernel's count, or 1 if this stepd enforced the limit."""
        if self._cgroup:
            self._oom_kills = max(self._oom_kills, self._cgroup.read_counter("memory.events", "oom_kill"))
        return self._oom_kills

    @property
    def is_suspended(self) -> bool:
        """Whether the step is suspended."""
        return self._is_suspended

    def terminate(self, grace_s: float) -> None:
        """Send SIGCONT and SIGTERM now, and schedule SIGKILL after `grace_s`. The earliest deadline wins."""
        # As in slurmd, a suspended step gets no grace period: another job may be using its CPUs.
        if self._is_suspended and not self.is_terminating:
            grace_s = 0
            processes.signal_all(self.pids_except_epilogs(), signal.SIGKILL)
        if not self.is_terminating and grace_s > 0:
            self.signal_termination()
        elif not self.is_terminating:
            processes.signal_all(self.all_pids(), signal.SIGCONT)
        self.kill_after(grace_s)

    def signal_termination(self) -> None:
        """Send SIGCONT and SIGTERM to all processes at once."""
        pids = self.pids_except_epilogs()
        processes.signal_all(self.all_pids(), signal.SIGCONT)
        processes.signal_all(pids, signal.SIGTERM)

    def kill_after(self, grace_s: float) -> None:
        """Schedule SIGKILL. The earliest deadline wins."""
        deadline_s = time.monotonic() + grace_s
        if self._kill_at_s is None:
            self._kill_at_s, self._stop_at_s = deadline_s, None
        self._kill_at_s = min(deadline_s, self._kill_at_s)

    def suspend(self) -> None:
        """Send SIGTSTP now and schedule SIGSTOP in two seconds."""
        processes.signal_all(self.all_pids(), signal.SIGTSTP)
        self._stop_at_s = time.monotonic() + SUSPEND_GRACE_S
        self._is_suspended = True

    def resume(self) -> None:
        """Send SIGCONT if the step is suspended. A controller may also resume a running step as a precaution."""
        if self._is_suspended:
            self._stop_at_s, self._is_suspended = None, False
            processes.signal_all(self.all_pids(), signal.SIGCONT)

    def kill_all(self) -> None:
        """Send SIGKILL to all of the step's processes."""
        self.killed_s = self.killed_s or time.monotonic()
        if self._cgroup:
            self._cgroup.kill()
        processes.kill_descendants()

    def next_timeout_ms(self) -> int | None:
        """Return the time until the step's next SIGKILL, SIGSTOP or memory check, or None if none is set."""
        deadlines = [at_s for at_s in (self._kill_at_s, self._stop_at_s, self._memory_check_s) if at_s is not None]
        return max(0, int((min(deadlines) - time.monotonic()) * 1000) + 1) if deadlines else None

    def run_timers(self) -> None:
        """Perform any SIGKILL, SIGSTOP or memory check that is due."""
        now_s = time.monotonic()
        if self._kill_at_s is not None and now_s >= self._kill_at_s:
            if self.epilog_pid and self.can_spare_epilog:
                self.killed_s = self.killed_s or now_s
                processes.signal_all(self.pids_except_epilogs(), signal.SIGKILL)
            else:
                self.kill_all()
            self._kill_at_s = now_s + KILL_RETRY_DELAY_S
        if self._stop_at_s is not None and now_s >= self._stop_at_s:
            processes.signal_all(self.all_pids(), signal.SIGSTOP)
            self._stop_at_s = None
        if self._memory_check_s is not None and now_s >= self._memory_check_s:
            counted = [pid for pid in self.all_pids() if pid not in self.helper_pids]
            if processes.exceeds_memory(counted, self._memory_mib):
                self._oom_kills = 1
                self.kill_all()
            # Reading the PSS of a large job can take seconds, so the checks get at most a tenth of the time.
            self._memory_check_s = now_s + max(MEMORY_CHECK_INTERVAL_S, 10 * (time.monotonic() - now_s))
