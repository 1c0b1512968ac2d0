"""The idle timeout of `flurm dev`.

Connections and CPU time are measured here. When both have been absent for the whole timeout, a helper asks the
controller about the job's GPUs, whose samples it has (`flurm.idle_check`). A job that cannot be measured
is never idle.
"""

import os
import subprocess
import sys

from flurm.node import processes
from flurm.portable import processes as table

MIN_CPU_SHARE = 0.02
"""The part of one CPU above which a job is active. An unused Jupyter or editor server stays below it."""
MAX_INTERVAL_S, CHECK_TIMEOUT_S = 30.0, 30.0
_CHECK_MODULE = "flurm.idle_check"
_CLUSTER_VARIABLES = ("SLURM_CONF", "FLURM_CONF", "HOME")


class IdleTimer:
    """The time since a job last had a connection or used the CPU."""

    def __init__(self, timeout_s: float, now_s: float) -> None:
        """Start the timeout."""
        self.timeout_s = timeout_s
        self._interval_s = min(max(timeout_s / 4, 1.0), MAX_INTERVAL_S)
        self._active_s = self._sampled_s = now_s
        self._cpu_ms: dict[int, int] = {}

    def note_activity(self, now_s: float) -> None:
        """Restart the timeout."""
        self._active_s = now_s

    def is_due(self, now_s: float) -> bool:
        """Return whether it is time for a sample."""
        return now_s >= self._sampled_s + self._interval_s

    def record(self, cpu_ms: dict[int, int], now_s: float) -> bool:
        """Take the total CPU time of each process, and return whether the timeout has expired."""
        used_ms = sum(max(0, total - self._cpu_ms.get(pid, 0)) for pid, total in cpu_ms.items())
        elapsed_s = now_s - self._sampled_s
        was_stopped = elapsed_s > self._interval_s + 2 * CHECK_TIMEOUT_S  # A suspended job could not be active.
        if was_stopped or used_ms > MIN_CPU_SHARE * 1000 * elapsed_s:
            self._active_s = now_s
        self._cpu_ms, self._sampled_s = cpu_ms, now_s
        return now_s >= self._active_s + self.timeout_s


def measure_cpu_ms(job_id: int) -> dict[int, int]:
    """Return the CPU time, with that of reaped children, of the job's other processes on this node."""
    members = set(processes.descendants(os.getpid()))
    for pid in table.list_pids():  # Those of other steps are known by their environment.
        is_candidate = pid not in members and pid != os.getpid() and table.user_of(pid) == os.getuid()
        if is_candidate and table.has_variable(pid, "SLURM_JOB_ID", str(job_id)):
            members.update((pid, *processes.descendants(pid)))
    return {pid: usage.cpu_ms for pid in members - {os.getpid()} if (usage := table.get_process_usage(pid))}


def confirm_idle(job_id: int, timeout_s: int, helper_environment: dict[str, str]) -> tuple[bool, str]:
    """Run the helper. Return whether the job should end, and a message for its output or ""."""
    cluster = {name: os.environ[name] for name in _CLUSTER_VARIABLES if name in os.environ}
    has_gpus = any(os.environ.get(name, "0") != "0" for name in ("SLURM_GPUS_ON_NODE", "SLURM_SHARDS_ON_NODE"))
    try:
        result = subprocess.run(
            [sys.executable, "-P", "-m", _CHECK_MODULE, str(job_id), str(timeout_s), str(int(has_gpus))],
            env=helper_environment | cluster | {"FLURM_CLUSTER": "local"},
            cwd="/", stdin=subprocess.DEVNULL, capture_output=True, timeout=CHECK_TIMEOUT_S, check=False,
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        return False, f"--idle cannot end this job now: {error}"
    return not result.returncode, os.fsdecode(result.stdout + result.stderr).strip().rpartition("\n")[2]
