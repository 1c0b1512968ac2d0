"""Measures one run of an operation: its wall time, the CPU time of all processes, and its peak memory.

- CPU time comes from a perf counter that every process of the cluster inherits. It includes the work that the daemons
  go on with after the command has ended, and excludes the benchmark itself and the shell around the command.
- Peak memory is that of the command's largest process, plus how far each long-lived process has risen above its size at
  the start. The short-lived processes of a job are not included.
"""

import contextlib
import ctypes
import json
import os
import re
import struct
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from bench.load import BenchError
from tests.support.slurm.sandbox import Sandbox

AGENT = Path(__file__).with_name("agent.py")
QUIET_WINDOW_S, QUIET_CPU_SHARE, MAX_SETTLE_S = 0.02, 0.15, 3.0
RESOLUTION_MS = 0.5
_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
_SOFTWARE, _TASK_CLOCK, _INHERIT = 1, 1, 1 << 1
_RESET_PEAK = "5"

Variables = Mapping[str, object]


class Cost(NamedTuple):
    """The time and memory that one run took."""

    wall_ms: float
    cpu_ms: float
    memory_mib: float
    round_trips: int = 0
    """The longest chain of round trips between the laptop and the gateway."""

    @classmethod
    def best_of(cls, runs: Iterable[Cost]) -> Cost:
        """Return the shortest times, and the most memory, because a daemon keeps what an earlier run allocated."""
        wall_ms, cpu_ms, memory_mib, round_trips = zip(*runs, strict=True)
        return cls(min(wall_ms), min(cpu_ms), max(memory_mib), min(round_trips))


class Reply(NamedTuple):
    """The agent's answer. `stdout` and `stderr` are only the end of each stream."""

    status: int
    wall_s: float
    peak_kib: int
    stdout: str
    stderr: str


class Session:
    """One user's shell or Python interpreter on one host. It ends with the host's sandbox."""

    def __init__(self, enter: Callable[[str], list[str]], language: str = "shell", python: str = "python") -> None:
        """Start the agent. `enter` turns a shell command into the command line that runs it there."""
        self.language = language
        argv = enter(f"mkdir -p project; cd project; exec {python} -P {AGENT} {language}")
        self._agent = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, code: str, variables: Variables | None = None) -> Reply:
        """Run code that must succeed, or raise `BenchError`."""
        print(json.dumps({"code": code, "variables": dict(variables or {})}), file=self._agent.stdin, flush=True)
        if not (line := self._agent.stdout.readline()):
            raise BenchError(f"the session ended during: {code}")
        reply = Reply(*json.loads(line))
        if reply.status:
            last_line = code.strip().splitlines()[-1]
            raise BenchError(f"{last_line}: exit {reply.status}: {reply.stderr} {reply.stdout[-300:]}")
        return reply

    def close(self) -> None:
        """Disconnect from the agent, without waiting for a run that has been interrupted."""
        with self._agent:
            self._agent.kill()


class CpuCounter:
    """The CPU time of all programs that this thread starts from now on, and of their descendants."""

    def __init__(self) -> None:
        attributes = struct.pack("IIQQQQQ", _SOFTWARE, 64, _TASK_CLOCK, 0, 0, 0, _INHERIT).ljust(64, b"\0")
        syscall = ctypes.CDLL(None, use_errno=True).syscall
        self._fd = syscall(_PERF_EVENT_OPEN[os.uname().machine], attributes, 0, -1, -1, 0)
        if self._fd < 0:
            raise BenchError(f"cannot open a perf counter: {os.strerror(ctypes.get_errno())}")

    def read_ms(self) -> float:
        """Return the total so far, less the time of this process."""
        return struct.unpack("Q", os.read(self._fd, 8))[0] / 1e6 - time.process_time() * 1e3

    def settle(self, timeout_s: float = MAX_SETTLE_S, window_s: float = QUIET_WINDOW_S) -> float:
        """Wait until the processes are nearly idle, and return the total from before that idle time."""
        deadline_s, total_ms = time.monotonic() + timeout_s, self.read_ms()
        while time.monotonic() < deadline_s:
            time.sleep(window_s)
            before_ms, total_ms = total_ms, self.read_ms()
            if total_ms - before_ms < QUIET_CPU_SHARE * window_s * 1e3:
                return before_ms
        return total_ms


class Meter:
    """Measures runs in a sandbox that was started after the counter. No other sandbox may be running."""

    def __init__(self, counter: CpuCounter, sandbox: Sandbox) -> None:
        self.counter, self._proc = counter, sandbox.host_path("/proc")
        self._overhead_ms: dict[Session, float] = {}

    def measure(self, session: Session, code: str, variables: Variables | None = None) -> Cost:
        """Run code once, and return its cost. Raises `BenchError` if it fails."""
        if session not in self._overhead_ms:
            nothing = ":" if session.language == "shell" else "pass"
            self._overhead_ms[session] = min(self._run(session, nothing, {}).cpu_ms for _ in range(4))
        cost = self._run(session, code, variables)
        return cost._replace(cpu_ms=max(RESOLUTION_MS, cost.cpu_ms - self._overhead_ms[session]))

    def _run(self, session: Session, code: str, variables: Variables | None) -> Cost:
        self.counter.settle()
        before_kib = self._read_peaks_kib(reset=True)
        before_ms = self.counter.read_ms()
        reply = session.run(code, variables)
        cpu_ms = self.counter.settle() - before_ms
        risen_kib = sum(max(0, kib - before_kib.get(pid, 0)) for pid, kib in self._read_peaks_kib().items())
        return Cost(reply.wall_s * 1e3, cpu_ms, (reply.peak_kib + risen_kib) / 1024)

    def _read_peaks_kib(self, *, reset: bool = False) -> dict[str, int]:
        """Return the peak resident size of each process. `reset` first lowers it to the current size."""
        peaks = {}
        for process in self._proc.glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The process has just ended.
                if reset:
                    (process / "clear_refs").write_text(_RESET_PEAK)
                if peak := re.search(rb"VmHWM:\s*(\d+)", (process / "status").read_bytes()):
                    peaks[process.name] = int(peak[1])
        return peaks
