"""What is done to a step's processes, and when: signals now, SIGSTOP or SIGKILL later, and an end where they hold more
memory than they may. Standard library only."""

from __future__ import annotations

import os
import signal
import time
from typing import Any

from flurm.node import processes
from flurm.node.cgroups import StepGroup, allowed_mib

__all__ = ["Ending"]

MEMORY_CHECK_S = 1.0
UNKILLABLE_S = 60.0
SUSPEND_NOTICE_S = 2.0
KILL_AGAIN_S = 1.0


class Ending:
    """The processes below this one, which lead a session of their own, and what is still to be done to them."""

    def __init__(self, plan: dict[str, Any], cgroup: StepGroup | None) -> None:
        self.killed_s: float | None = None
        self._oom_kills = 0
        self.uncounted: set[int] = set()
        """Processes of ours among the user's, whose memory is mostly this one's."""
        self.epilog = 0
        """The process that runs a task's epilogs. They are to clean up after a step that is ended too, so they are
        spared, for half of UnkillableStepTimeout after the others were killed."""
        self._cgroup = cgroup
        self._memory_mib = allowed_mib(plan, "memory_mib")
        self._unkillable_s = float(plan.get("programs", {}).get("unkillable_s", UNKILLABLE_S))
        self._kill_at_s: float | None = None
        self._stop_at_s: float | None = None
        self._is_suspended = False
        watches_memory = bool(self._memory_mib) and not (cgroup and cgroup.limits_memory)
        self._memory_check_s = time.monotonic() + MEMORY_CHECK_S if watches_memory else None

    @property
    def give_up_s(self) -> float:
        """When UnkillableStepTimeout has passed since everything was killed, or will have if it is killed now."""
        return (self.killed_s or time.monotonic()) + self._unkillable_s

    @property
    def is_defied(self) -> bool:
        """Whether that time is over."""
        return self.killed_s is not None and time.monotonic() > self.give_up_s

    @property
    def may_spare(self) -> bool:
        """Whether less than half of that time is over."""
        return self.killed_s is None or time.monotonic() < self.killed_s + self._unkillable_s / 2

    @property
    def has_begun(self) -> bool:
        """Whether somebody wants the step ended."""
        return self._kill_at_s is not None

    def everyone(self) -> list[int]:
        """The step's processes."""
        return processes.descendants(os.getpid())

    def all_but_epilogs(self) -> list[int]:
        """Those that signals to the step are for."""
        everyone = self.everyone()
        spared = {self.epilog, *processes.descendants(self.epilog)} if self.epilog else ()
        return [pid for pid in everyone if pid not in spared]

    def oom_kills(self) -> int:
        """How often something was killed for its memory: by the kernel's count, or once by this process."""
        if self._cgroup:
            self._oom_kills = max(self._oom_kills, self._cgroup.count("memory.events", "oom_kill"))
        return self._oom_kills

    def begin(self, grace_s: float) -> None:
        """SIGCONT and SIGTERM now, SIGKILL after the grace; who wants it sooner gets it sooner. What is suspended has
        no grace, as on slurmd: its CPUs may be another job's."""
        if self._is_suspended and not self.has_begun:
            grace_s = 0
            processes.signal_all(self.all_but_epilogs(), signal.SIGKILL)
        deadline_s = time.monotonic() + grace_s
        if self._kill_at_s is None:
            everything = self.all_but_epilogs()
            processes.signal_all(self.everyone(), signal.SIGCONT)
            if grace_s > 0:
                processes.signal_all(everything, signal.SIGTERM)
            self._stop_at_s = None
        self._kill_at_s = deadline_s if self._kill_at_s is None else min(deadline_s, self._kill_at_s)

    def suspend(self) -> None:
        """SIGTSTP now, SIGSTOP in two seconds."""
        processes.signal_all(self.everyone(), signal.SIGTSTP)
        self._stop_at_s = time.monotonic() + SUSPEND_NOTICE_S
        self._is_suspended = True

    def resume(self) -> None:
        """Lets everything go on. What was not suspended hears nothing: a controller may be making sure."""
        if self._is_suspended:
            self._stop_at_s, self._is_suspended = None, False
            processes.signal_all(self.everyone(), signal.SIGCONT)

    def kill_all(self) -> None:
        """SIGKILL to whatever there is."""
        self.killed_s = self.killed_s or time.monotonic()
        if self._cgroup:
            self._cgroup.kill()
        processes.kill_own()

    def next_ms(self) -> int | None:
        """How long there is nothing to do; None: until somebody wants something."""
        deadlines = [at_s for at_s in (self._kill_at_s, self._stop_at_s, self._memory_check_s) if at_s is not None]
        return max(0, int((min(deadlines) - time.monotonic()) * 1000) + 1) if deadlines else None

    def keep_time(self) -> None:
        """Does what is due."""
        now_s = time.monotonic()
        if self._kill_at_s is not None and now_s >= self._kill_at_s:
            if self.epilog and self.may_spare:
                self.killed_s = self.killed_s or now_s
                processes.signal_all(self.all_but_epilogs(), signal.SIGKILL)
            else:
                self.kill_all()
            self._kill_at_s = now_s + KILL_AGAIN_S
        if self._stop_at_s is not None and now_s >= self._stop_at_s:
            processes.signal_all(self.everyone(), signal.SIGSTOP)
            self._stop_at_s = None
        if self._memory_check_s is not None and now_s >= self._memory_check_s:
            counted = [pid for pid in self.everyone() if pid not in self.uncounted]
            if processes.exceeds_memory(counted, self._memory_mib):
                self._oom_kills = 1
                self.kill_all()
            # Reading the PSS of a large job can take seconds, so the checks get at most a tenth of the time.
            self._memory_check_s = now_s + max(MEMORY_CHECK_S, 10 * (time.monotonic() - now_s))
