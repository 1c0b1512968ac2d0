"""Tracking of the processes and resource usage of SSH logins that a job has adopted.

Logins are children of sshd, so the stepd must poll for their exit. A process belongs to them if it is in the step's
cgroup, was found by the previous poll, or descends from such a process. Without a cgroup, a process orphaned between
two polls is recognised by its user and environment.
"""

import contextlib
import operator
import os
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from flurm.node import processes
from flurm.node.cgroups import Cgroup
from flurm.node.processes import Process
from flurm.node.stepd.jobacct_gather import UsageSample
from flurm.portable import kernel
from flurm.portable import processes as table

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


class _ProcessSample(NamedTuple):
    """The parent PID and resource usage of a process at one poll."""

    parent: int
    usage: UsageSample


class AdoptedLogins:
    """The SSH login processes adopted into one job. `adopted` lists known ones as (pid, start time)."""

    def __init__(self, plan: StepPlan, cgroup: Cgroup | None, adopted: Iterable[list[int]] = ()) -> None:
        """Track a job's SSH logins, starting with the [pid, start time] pairs in `adopted`."""
        self.adopted = [Process.create(*process) for process in adopted]
        self._plan, self._cgroup = plan, cgroup
        self._known = list(self.adopted)
        self._checked_pids: set[int] = set()
        self._samples: dict[tuple[int, int], _ProcessSample] = {}
        self._exited_usage = UsageSample()

    @property
    def has_processes(self) -> bool:
        """Whether the last poll found any login process, or the cgroup contains one."""
        return bool(self._known or self._samples or (self._cgroup and self._cgroup.pids()))

    def adopt(self, pid: int) -> None:
        """Move a process into the job's cgroup and bind it to the job's CPUs. Raises OSError."""
        if pid <= 1 or pid == os.getpid() or (start := processes.start_time(pid)) is None:
            raise ProcessLookupError(0, "the SSH login process from pam_slurm_adopt has exited or has an invalid PID")
        if self._cgroup:
            self._cgroup.add_process(pid)
        elif self._plan["denied"]:
            raise PermissionError(0, "cannot restrict the SSH login to the job's devices without a cgroup")
        kernel.bind_cpus(self._plan["cpu_ids"], pid)
        self.adopted = [*filter(_is_alive, self.adopted), Process.create(pid, start)]
        self._known.append(self.adopted[-1])

    def scan(self) -> list[Process]:
        """Return all current login processes. Once none is left, scanning stops until the next login."""
        if not self.has_processes:
            return []
        living = list(filter(_is_alive, self._known))
        pids = self._cgroup.pids() if self._cgroup else self._find_orphans()
        others = [Process.create(pid, start) for pid in pids if (start := processes.start_time(pid)) is not None]
        by_pid: dict[int, Process] = {}
        for process in (*living, *others):
            if process not in by_pid:
                children = [child for child in processes.descendants(process) if isinstance(child, Process)]
                by_pid |= {member: member for member in (process, *filter(_is_alive, children))}
        self._known = [process for process in by_pid.values() if process != os.getpid()]
        if not self._known:
            self._checked_pids.clear()
        return list(self._known)

    def sample_usage(self) -> UsageSample:
        """Return the logins' current memory use and their cumulative usage of other resources.

        The kernel adds a process's usage to the parent that reaps it. An exited process's last sample therefore counts
        only if none of its ancestors remains.
        """
        current = {
            (int(process), process.start): sample for process in self.scan() if (sample := _sample_process(process))
        }
        live_pids, parents = (
            {pid for pid, _ in current},
            {pid: sample.parent for (pid, _), sample in self._samples.items()},
        )
        for (pid, start), sample in self._samples.items():
            if (pid, start) not in current and live_pids.isdisjoint(_ancestors(pid, parents)):
                self._exited_usage = _add_samples(self._exited_usage, sample.usage._replace(memory=0, virtual_memory=0))
        self._samples, total = current, self._exited_usage
        for sample in current.values():
            total = _add_samples(total, sample.usage)
        if self._cgroup:
            return total._replace(cpu_ms=max(total.cpu_ms, self._cgroup.read_counter("cpu.stat", "usage_usec") // 1000))
        return total

    def _find_orphans(self) -> list[int]:
        """Return the PIDs, new since the last poll, whose user and environment mark them as this job's logins."""
        before, self._checked_pids = self._checked_pids, set(table.list_pids())
        job = str(self._plan["job_id"])
        # pam_slurm_adopt sets only SLURM_JOB_ID, whereas steps and salloc also set SLURM_JOBID.
        return [
            pid
            for pid in self._checked_pids - before
            if table.user_of(pid) == self._plan["uid"]
            and table.has_variable(pid, "SLURM_JOB_ID", job)
            and not table.has_variable(pid, "SLURM_JOBID", job)
        ]


def _is_alive(process: Process) -> bool:
    """Return whether a process is still running: it is not a zombie, and its PID was not reused."""
    return processes.start_time(process) == process.start


def _sample_process(pid: int) -> _ProcessSample | None:
    """Return one process's parent PID and CPU, memory and I/O usage, or None if it is gone."""
    info, usage = table.get_process_info(pid), table.get_process_usage(pid)
    if info is None or usage is None:
        return None
    return _ProcessSample(
        info.parent,
        UsageSample(usage.cpu_ms, usage.memory, usage.virtual_memory, usage.faults, *table.get_io_bytes(pid)),
    )


def _ancestors(pid: int, parents: dict[int, int]) -> Iterator[int]:
    """Yield a process's ancestors, nearest first, as far as the PID-to-parent map `parents` goes."""
    with contextlib.suppress(KeyError):
        for _ in parents:
            yield (pid := parents[pid])


def _add_samples(first: UsageSample, second: UsageSample) -> UsageSample:
    """Return the field-by-field sum of two resource usage samples."""
    return UsageSample(*map(operator.add, first, second))
