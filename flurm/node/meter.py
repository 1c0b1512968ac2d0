"""What each task of a step uses. Standard library only.

The kernel adds up time, page faults and bytes for a process and all that it has waited for, and knows the most memory
that any one of them has had; none of that is missed. What several of them hold together is looked at now and then.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Iterable
from typing import NamedTuple

from flurm.node import processes
from flurm.node.cgroups import StepGroup
from flurm.node.course import Course
from flurm.node.energy import Energy
from flurm.portable import processes as table

__all__ = ["Meter", "Reading", "reading_of"]

FIRST_LOOK_S, MOST_APART_S = 1.0, 30.0
SETTING_UP_BYTES = 2 << 20
"""By so much a task may grow before it becomes its program; the kernel's counts of pages are not exact either."""


class Reading(NamedTuple):
    """Amounts are bytes."""

    cpu_ms: int = 0
    memory: int = 0
    virtual_memory: int = 0
    faults: int = 0
    read: int = 0
    written: int = 0
    joules: int = 0


def reading_of(pid: int) -> Reading:
    """Of a task that runs, with all below it."""
    found, peak = [Reading()], 0
    for each in (pid, *processes.descendants(pid)):
        if use := table.use_of(each):
            found.append(Reading(use.cpu_ms, use.memory, use.virtual_memory, use.faults, *table.moved_by(each)))
            peak = max(peak, use.peak_memory)
    total = Reading(*map(sum, zip(*found, strict=True)))
    return total._replace(memory=max(total.memory, peak))


class Meter:
    """Of the step manager's children. `most` has the highest readings of tasks, by process; the times and the peak
    are those of all that were reaped."""

    def __init__(self) -> None:
        self.most: dict[int, Reading] = {}
        self.user_s = self.system_s = 0.0
        self.peak_bytes = 0
        self.energy = Energy()
        self._began_s = time.monotonic()
        self._look_at_s = self._began_s + FIRST_LOOK_S

    def next_ms(self) -> int:
        """Until the next look."""
        return max(0, int((self._look_at_s - time.monotonic()) * 1000) + 1)

    def keep_time(self, tasks: Iterable[int], course: Course) -> None:
        """Looks at these where that is due: the more seldom the older the step is."""
        if (now_s := time.monotonic()) >= self._look_at_s:
            self.energy.joules()
            readings = {pid: reading_of(pid) for pid in tasks}
            for pid, reading in readings.items():
                self.note(pid, reading)
            course.note(sum(each.cpu_ms for each in self.most.values()), sum(each.memory for each in readings.values()))
            self._look_at_s = time.monotonic() + min(max(FIRST_LOOK_S, (now_s - self._began_s) / 10), MOST_APART_S)

    def finish(self, tasks: list[int], group: StepGroup | None) -> None:
        """The first task stands for the node's energy. A control group knows best what a step's only task has used."""
        if tasks:
            self.note(tasks[0], Reading(joules=self.energy.joules()))
        if group and len(tasks) == 1:
            self.note(tasks[0], Reading(group.count("cpu.stat", "usage_usec") // 1000, group.count("memory.peak")))

    def note(self, pid: int, reading: Reading) -> None:
        """Keeps what is higher than before."""
        self.most[pid] = Reading(*map(max, self.most.get(pid, reading), reading))

    def reap(self) -> tuple[int, int, Reading] | None:
        """A child that has ended, its wait status and what it has used. Raises ChildProcessError where there is none.

        A task begins as a copy of this process, so a peak that is hardly higher says nothing of its program.
        """
        if (ended := table.reap()) is None:
            return None
        pid, status, used, moved = ended
        self.user_s += used.ru_utime
        self.system_s += used.ru_stime
        peak_bytes = used.ru_maxrss * table.MAX_RSS_BYTES
        self.peak_bytes = max(self.peak_bytes, peak_bytes)
        inherited_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * table.MAX_RSS_BYTES
        is_its_own = peak_bytes > inherited_bytes + SETTING_UP_BYTES
        cpu_ms = int((used.ru_utime + used.ru_stime) * 1000)
        return pid, status, Reading(cpu_ms, is_its_own * peak_bytes, 0, used.ru_majflt, *moved)
