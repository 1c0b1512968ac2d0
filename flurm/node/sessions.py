"""The logins that a job has adopted on this node: which processes they are, and what they have used.

They are sshd's children, so no end of theirs is told to the step's manager: it looks. Theirs is whatever is in the
step's control group, what was theirs at the last look, and all below. Without a control group, a process whose parent
has ended between two looks is known by its user and by the one variable that pam_slurm_adopt sets, which steps and
salloc have only with its older twin. Standard library only.
"""

from __future__ import annotations

import contextlib
import operator
import os
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from flurm.node import processes
from flurm.node.cgroups import StepGroup
from flurm.node.meter import Reading
from flurm.node.processes import Process
from flurm.portable import kernel
from flurm.portable import processes as table

__all__ = ["Sessions"]


class _Seen(NamedTuple):
    parent: int
    used: Reading


class Sessions:
    """Those of the job that `plan` is of; `adopted`: the numbers and start times of those that are known already."""

    def __init__(self, plan: dict[str, Any], cgroup: StepGroup | None, adopted: Iterable[list[int]] = ()) -> None:
        self.adopted = [Process.of(*each) for each in adopted]
        self._plan, self._cgroup = plan, cgroup
        self._known = list(self.adopted)
        self._judged: set[int] = set()
        self._seen: dict[tuple[int, int], _Seen] = {}
        self._of_ended = Reading()

    @property
    def are_there(self) -> bool:
        """Whether there were any at the last look."""
        return bool(self._known or self._seen or (self._cgroup and self._cgroup.members()))

    def adopt(self, pid: int) -> None:
        """Takes a process into the job's control group and onto its CPUs. Raises OSError."""
        if pid <= 1 or pid == os.getpid() or (start := processes.start_time(pid)) is None:
            raise ProcessLookupError(0, "the SSH login process from pam_slurm_adopt has exited or has an invalid PID")
        if self._cgroup:
            self._cgroup.enter(pid)
        elif self._plan["denied"]:
            raise PermissionError(0, "cannot restrict the SSH login to the job's devices without a cgroup")
        kernel.bind_cpus(self._plan["cpu_ids"], pid)
        self.adopted = [*filter(_lives, self.adopted), Process.of(pid, start)]
        self._known.append(self.adopted[-1])

    def find(self) -> list[Process]:
        """All their processes now; once none is left nobody looks for any, until the next login."""
        if not self.are_there:
            return []
        living = list(filter(_lives, self._known))
        numbers = self._cgroup.members() if self._cgroup else self._strays()
        others = [Process.of(pid, start) for pid in numbers if (start := processes.start_time(pid)) is not None]
        found: dict[int, Process] = {}
        for each in (*living, *others):
            if each not in found:
                below = [child for child in processes.descendants(each) if isinstance(child, Process)]
                found |= {member: member for member in (each, *filter(_lives, below))}
        self._known = [each for each in found.values() if each != os.getpid()]
        if not self._known:
            self._judged.clear()
        return list(self._known)

    def reading(self) -> Reading:
        """The memory that they hold now, and all else since the first began.

        The kernel adds what a process has used to the parent that waits for it. So one that has gone counts by itself,
        as it was seen last, only where nobody above it is left.
        """
        now = {(int(each), each.start): seen for each in self.find() if (seen := _look_at(each))}
        left, parents = {pid for pid, _ in now}, {pid: seen.parent for (pid, _), seen in self._seen.items()}
        for (pid, start), seen in self._seen.items():
            if (pid, start) not in now and left.isdisjoint(_above(pid, parents)):
                self._of_ended = _sum(self._of_ended, seen.used._replace(memory=0, virtual_memory=0))
        self._seen, total = now, self._of_ended
        for seen in now.values():
            total = _sum(total, seen.used)
        if self._cgroup:
            return total._replace(cpu_ms=max(total.cpu_ms, self._cgroup.count("cpu.stat", "usage_usec") // 1000))
        return total

    def _strays(self) -> list[int]:
        """Of the processes that are new since the last look."""
        before, self._judged = self._judged, set(table.numbers())
        job = str(self._plan["job_id"])
        return [
            pid
            for pid in self._judged - before
            if table.user_of(pid) == self._plan["uid"]
            and table.has_variable(pid, "SLURM_JOB_ID", job)
            and not table.has_variable(pid, "SLURM_JOBID", job)
        ]


def _lives(process: Process) -> bool:
    return processes.start_time(process) == process.start


def _look_at(pid: int) -> _Seen | None:
    facts, use = table.facts_of(pid), table.use_of(pid)
    if facts is None or use is None:
        return None
    return _Seen(facts.parent, Reading(use.cpu_ms, use.memory, use.virtual_memory, use.faults, *table.moved_by(pid)))


def _above(pid: int, parents: dict[int, int]) -> Iterator[int]:
    with contextlib.suppress(KeyError):
        for _ in parents:
            yield (pid := parents[pid])


def _sum(one: Reading, other: Reading) -> Reading:
    return Reading(*map(operator.add, one, other))
