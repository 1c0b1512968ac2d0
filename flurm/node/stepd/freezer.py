"""Freezing, thawing and killing all processes of a step, for its fence or for a copy of its directory."""

import os
import signal
import time
from typing import TYPE_CHECKING

from flurm.node import cgroups, processes, spool
from flurm.node.stepd.adopted_logins import AdoptedLogins
from flurm.portable import processes as table

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

STEP_VARIABLE = "FLURM_FENCED_STEP"
"""The environment variable by which flurmd finds a step's processes if both its stepd and its guard were killed."""
_MAX_PASSES, _POLL_INTERVAL_S = 100, 0.001
_FENCE_TIMEOUT_S = 0.05
"""How long a fence waits for parents to stop before their children."""


class Freezer:
    """Control over the descendants of this process, and over the logins that its step has adopted.

    Processes are stopped with SIGSTOP, parents first, and continued or killed children first. A shell with job control
    then does not see its children stop, and the kernel finds no orphaned process group to send SIGCONT to. A step's
    cgroup, if it has one, is frozen as well, which no signal can undo.
    """

    def __init__(self, plan: StepPlan, stepd_pid: int) -> None:
        """Control the step whose spool directory is the current directory, leaving its stepd alone."""
        self._plan, self._stepd_pid = plan, stepd_pid
        self._stopped: dict[int, int] = {}
        """The processes that were running until they were frozen. Suspended ones must stay stopped."""

    def freeze(self) -> None:
        """Stop every process that is running, including those that are forked meanwhile."""
        # Processes in a frozen cgroup never act on the signal, so there is nothing to wait for.
        is_in_group = self._write_cgroup("cgroup.freeze", "1")
        self._stop_all(time.monotonic() + (0 if is_in_group else _FENCE_TIMEOUT_S), is_urgent=True)

    def hold_still(self, deadline_s: float) -> bool:
        """Freeze the step, and return whether it stands still by a time. With a cgroup, its programs see no signal."""
        group = cgroups.find_step_cgroup(self._plan)
        if not (group and group.write("cgroup.freeze", "1")):
            return self._stop_all(deadline_s, is_urgent=False)
        while time.monotonic() < deadline_s:
            if group.read_counter("cgroup.events", "frozen"):
                return True
            time.sleep(_POLL_INTERVAL_S)
        return False

    def _stop_all(self, deadline_s: float, *, is_urgent: bool) -> bool:
        """Stop one generation of processes after the other, and return whether all stand still by a time.

        Unless this `is_urgent`, the children of a process that has not stopped by then are left running.
        """
        seen: set[int] = set()
        for _ in range(_MAX_PASSES):
            found = {pid: info for pid in self._pids() if pid not in seen and (info := table.get_process_info(pid))}
            if not found:
                return True
            seen.update(found)
            while found:
                eldest = [pid for pid, info in found.items() if info.parent not in found]
                running = [pid for pid in eldest if not found.pop(pid).is_stopped]
                self._stopped.update((pid, pid) for pid in running)
                if not (processes.stop_in_order(running, deadline_s) or is_urgent):
                    return False
        return False

    def thaw(self) -> None:
        """Continue the processes that `freeze` has stopped."""
        processes.signal_all(reversed(self._stopped.values()), signal.SIGCONT)
        self._stopped.clear()
        self._write_cgroup("cgroup.freeze", "0")

    def kill(self) -> None:
        """Send SIGKILL to every process, without letting any of them react to the death of another."""
        self.freeze()
        self._write_cgroup("cgroup.kill", "1")
        processes.signal_all([*reversed(self._pids()), *self._stopped.values()], signal.SIGKILL)
        self._stopped.clear()
        self._write_cgroup("cgroup.freeze", "0")

    def _pids(self) -> list[int]:
        """Return the step's processes, parents before children."""
        pids = [pid for pid in processes.descendants(os.getpid()) if pid != self._stepd_pid]
        if self._plan["step"] == "extern":
            adopted = (spool.read_record(os.curdir, spool.STARTED) or {}).get("adopted", ())
            pids += AdoptedLogins(self._plan, cgroups.find_step_cgroup(self._plan), adopted).scan()
        return pids

    def _write_cgroup(self, name: str, value: str) -> bool:
        group = cgroups.find_step_cgroup(self._plan)
        return group is not None and group.write(name, value)


def kill_unguarded(plan: StepPlan) -> int:
    """Kill what is left of a fenced step that has lost its stepd and its guard. Return the number of signals sent."""
    if group := cgroups.find_step_cgroup(plan):
        group.kill()
    marked = [pid for pid in table.list_pids() if table.has_variable(pid, STEP_VARIABLE, step_marker(plan))]
    return processes.signal_all((pid for pid in marked if table.user_of(pid) == plan["uid"]), signal.SIGKILL)


def step_marker(plan: StepPlan) -> str:
    """Return the value of `STEP_VARIABLE` for a fenced step."""
    return f"{plan['node']}/{plan['run']['lease']}/{plan['name']}"
