"""Resource usage of each task in a step, as gathered by Slurm's jobacct_gather.

The kernel totals CPU time, page faults and I/O for a process and its reaped children, and records the highest memory
peak among them, so these values are complete. The combined memory of several processes is sampled periodically.
"""

import resource
import time
from collections.abc import Iterable
from typing import NamedTuple

from flurm.node import processes
from flurm.node.cgroups import Cgroup
from flurm.node.energy import EnergyMeter
from flurm.node.usage_history import UsageHistory
from flurm.portable import processes as table

MIN_SAMPLE_INTERVAL_S, MAX_SAMPLE_INTERVAL_S = 1.0, 30.0
SETUP_OVERHEAD_BYTES = 2 << 20
"""The allowance for a task's growth before exec, and for the kernel's inexact page counts."""


class UsageSample(NamedTuple):
    """A measurement of a task's resource usage. Memory and I/O are in bytes."""

    cpu_ms: int = 0
    memory: int = 0
    virtual_memory: int = 0
    faults: int = 0
    read: int = 0
    written: int = 0
    joules: int = 0


def sample_task_usage(pid: int) -> UsageSample:
    """Return the combined usage of a running task and its descendants."""
    samples, peak = [UsageSample()], 0
    for member in (pid, *processes.descendants(pid)):
        if usage := table.get_process_usage(member):
            samples.append(
                UsageSample(usage.cpu_ms, usage.memory, usage.virtual_memory, usage.faults, *table.get_io_bytes(member))
            )
            peak = max(peak, usage.peak_memory)
    total = UsageSample(*map(sum, zip(*samples, strict=True)))
    return total._replace(memory=max(total.memory, peak))


class UsageMeter:
    """The collector of resource usage for a stepd's children.

    `peaks` holds each task's highest values by PID. `user_s`, `system_s` and `peak_bytes` cover all reaped children.
    """

    def __init__(self) -> None:
        """Start measuring a step's resource usage: zero the totals and read the node's energy baseline."""
        self.peaks: dict[int, UsageSample] = {}
        self.user_s = self.system_s = 0.0
        self.peak_bytes = 0
        self.energy = EnergyMeter()
        self._started_s = time.monotonic()
        self._next_sample_s = self._started_s + MIN_SAMPLE_INTERVAL_S

    def next_timeout_ms(self) -> int:
        """Return the time until the next sample is due."""
        return max(0, int((self._next_sample_s - time.monotonic()) * 1000) + 1)

    def sample_if_due(self, tasks: Iterable[int], history: UsageHistory) -> None:
        """Sample the usage of these task PIDs if a sample is due. The interval grows with the step's age."""
        if (now_s := time.monotonic()) >= self._next_sample_s:
            self.energy.read_joules()
            samples = {pid: sample_task_usage(pid) for pid in tasks}
            for pid, sample in samples.items():
                self.record(pid, sample)
            history.record(
                sum(usage.cpu_ms for usage in self.peaks.values()), sum(usage.memory for usage in samples.values())
            )
            self._next_sample_s = time.monotonic() + min(
                max(MIN_SAMPLE_INTERVAL_S, (now_s - self._started_s) / 10), MAX_SAMPLE_INTERVAL_S
            )

    def finish(self, tasks: list[int], group: Cgroup | None) -> None:
        """Record final values: the node's energy on the first task, and the cgroup's totals for a sole task."""
        if tasks:
            self.record(tasks[0], UsageSample(joules=self.energy.read_joules()))
        if group and len(tasks) == 1:
            self.record(
                tasks[0],
                UsageSample(group.read_counter("cpu.stat", "usage_usec") // 1000, group.read_counter("memory.peak")),
            )

    def record(self, pid: int, sample: UsageSample) -> None:
        """Merge a sample into a task's peak values."""
        self.peaks[pid] = UsageSample(*map(max, self.peaks.get(pid, sample), sample))

    def reap(self) -> tuple[int, int, UsageSample] | None:
        """Reap an exited child and return (pid, wait status, usage), or None if all are still running.

        Raises ChildProcessError if there are no children.
        """
        if (ended := table.reap()) is None:
            return None
        pid, status, rusage, io_bytes = ended
        self.user_s += rusage.ru_utime
        self.system_s += rusage.ru_stime
        peak_bytes = rusage.ru_maxrss * table.MAX_RSS_BYTES
        self.peak_bytes = max(self.peak_bytes, peak_bytes)
        # A task starts as a fork of this process, so a barely higher peak says nothing about its program.
        inherited_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * table.MAX_RSS_BYTES
        is_task_peak = peak_bytes > inherited_bytes + SETUP_OVERHEAD_BYTES
        cpu_ms = int((rusage.ru_utime + rusage.ru_stime) * 1000)
        return pid, status, UsageSample(cpu_ms, is_task_peak * peak_bytes, 0, rusage.ru_majflt, *io_bytes)
