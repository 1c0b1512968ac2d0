"""The GPU memory and utilization of a step's tasks, from NVIDIA's NVML library.

NVML reports both per process, so jobs that share a GPU are told apart. A task's values are summed over its processes
and GPUs. Only the stepd of a job with GPUs imports this module, and only its probes load the library.

A driver may be unable to say whose work a GPU does: under MIG, MPS or WSL2, or in a container. Such a step has no
figures, rather than zeros.
"""

import math
from collections import Counter

from flurm.node import processes
from flurm.node.nvml.child import run_query
from flurm.node.nvml.queries import GpuUsage
from flurm.portable import processes as process_table

TIMEOUT_S = 30.0
MIN_INTERVAL_S, MAX_INTERVAL_S = 1.0, 30.0
MIN_MEASURED_FRACTION = 0.8
"""The part of a step's time that samples must cover. The GPU is idle, and so measurable, while a program starts."""
_MPS_SERVER = "nvidia-cuda-mps"

GpuSample = list[tuple[int, int, int]]
"""(task ID, memory in bytes, utilization in percent) for each task."""


class GpuMeter:
    """The peak GPU memory and the mean GPU utilization of each task. Times are on the `RunClock`."""

    def __init__(self) -> None:
        """Start without samples."""
        self.due_s = MIN_INTERVAL_S
        self.sampled_s = 0.0
        self._measured_s = 0.0
        self._tasks: dict[int, tuple[int, float, float]] = {}
        """By task ID: the peak memory, the utilization integrated over time, and that time."""

    def schedule_next(self, now_s: float) -> None:
        """Set the time of the next sample. The interval grows with the step's age."""
        self.due_s = now_s + min(max(MIN_INTERVAL_S, now_s / 2), MAX_INTERVAL_S)

    def record(self, sample: GpuSample | None, now_s: float) -> None:
        """Add a sample for the time since the last one. An empty one is a gap, and None stops the sampling."""
        if sample is None:
            self.due_s = math.inf
        elapsed_s, self.sampled_s = now_s - self.sampled_s, now_s
        self._measured_s += elapsed_s if sample else 0
        for task, memory, percent in sample or ():
            peak, integral, total_s = self._tasks.get(task, (0, 0.0, 0.0))
            self._tasks[task] = max(peak, memory), integral + percent * elapsed_s, total_s + elapsed_s

    @property
    def busy_ms(self) -> int:
        """The time for which the tasks have kept a GPU busy, summed over the GPUs."""
        return round(10 * sum(integral for _, integral, _ in self._tasks.values()))

    def totals(self) -> GpuSample:
        """Return the peak memory and mean utilization so far, or nothing if too much time was not measured."""
        if self._measured_s < MIN_MEASURED_FRACTION * self.sampled_s:
            return []
        return [(task, peak, round(area / total_s)) for task, (peak, area, total_s) in self._tasks.items() if total_s]


def sample_gpu_usage(task_by_pid: dict[int, int], window_s: float) -> GpuSample | None:
    """Measure the tasks over the last `window_s`, or return None if the host has no NVML. Call this in a probe."""
    if "result" not in (answer := run_query("usage", TIMEOUT_S, window_s)):
        return [] if answer else None
    members = {task: {pid, *processes.descendants(pid)} for pid, task in task_by_pid.items()}
    return attribute_usage(answer["result"], members)


def attribute_usage(gpus: list[GpuUsage], members: dict[int, set[int]]) -> GpuSample:
    """Return the usage of the tasks with these PIDs, or nothing if their work may be hidden."""
    memory = Counter[int]()
    percent: dict[int, float] = {}
    for pid, size, utilization in (row for gpu in gpus for row in gpu["processes"] or ()):
        memory[pid] += size
        percent[pid] = percent.get(pid, 0) + utilization
    # The other GPUs of the node may belong to other jobs.
    own_pids = set[int]().union(*members.values())
    used = [gpu for gpu in gpus if any(pid in own_pids for pid, _, _ in gpu["processes"] or ())]
    if not gpus or any(map(_hides_work, used or gpus)):
        return []
    return [
        (task, sum(memory[pid] for pid in pids), round(sum(percent.get(pid, 0) for pid in pids)))
        for task, pids in members.items()
    ]


def _hides_work(gpu: GpuUsage) -> bool:
    """Return whether a GPU may do work that the driver lists under no process, or not under the one that asked."""
    if gpu["processes"] is None:
        return True
    names = [process_table.name_of(pid) for pid, _, utilization in gpu["processes"] if utilization]
    if names:
        return all(name in (None, _MPS_SERVER) for name in names)
    # A listed process may have begun to work only after its last sample.
    return gpu["is_busy"] and not any(process_table.name_of(pid) for pid, _, _ in gpu["processes"])
