"""Profiling of FLURM under one workload with py-spy (`pip install py-spy`).

The workload runs twice. The first run measures CPU time and context switches per request. In the second, py-spy samples
the controller from outside. Only the thread that holds the GIL is sampled, because the GIL is the bottleneck of a
multithreaded process. The report shows each function's self time and its time including callees.
"""

import collections
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from bench.clusters import BenchCluster, FlurmCluster
from bench.load import BenchError, LoadResult, build_load_generator
from bench.measures import PING_THREADS, SUBMIT_THREADS

SAMPLE_RATE_HZ = 200
LISTED_JOBS = 10_000
WORKLOADS = ("submit", "ping", "jobs", "short")
Stacks = list[tuple[tuple[str, ...], int]]


def profile_workload(
    workload: str, directory: Path, progress: Callable[[str], None], *, rows: int, raw: str | None, process: int = 0
) -> str:
    """Run a workload under the profiler and return a text report, or raise `BenchError`.

    `process` 0 samples the controller. Higher numbers select its descendants, starting with the node daemon. If `raw`
    is given, the sampled stacks are saved to that file.
    """
    py_spy = shutil.which("py-spy", path=str(Path(sys.executable).parent)) or shutil.which("py-spy")
    if py_spy is None:
        raise BenchError(f"profiling needs py-spy: {Path(sys.executable).parent}/pip install py-spy")
    (directory / "flurm").mkdir()
    with FlurmCluster(directory / "flurm", build_load_generator(directory)) as cluster:
        if workload == "jobs":
            progress(f"submitting {LISTED_JOBS} jobs")
            cluster.run_load("submit", LISTED_JOBS, SUBMIT_THREADS)
        progress(f"measuring {workload}, then profiling it")
        pids = _process_tree(cluster.pid)
        before = {pid: _ProcessUsage.from_pid(pid) for pid in pids}
        baseline = _run_workload(workload, cluster)
        usage_lines = [
            _ProcessUsage.from_pid(pid).since(before[pid]).describe(f"{pid} {_short_command_line(pid)}", baseline.count)
            for pid in pids
        ]
        samples_path = directory / "stacks"
        profiler = _start_profiler(py_spy, pids[process], samples_path)
        profiled = _run_workload(workload, cluster)
        _stop_profiler(profiler)
    if raw:
        shutil.copyfile(samples_path, raw)
    header = [_format_result(workload, baseline), *usage_lines, f"while profiled: {_format_result(workload, profiled)}"]
    return "\n".join([*header, "", *format_hotspots(parse_stacks(samples_path.read_text()), rows)])


def _run_workload(workload: str, cluster: BenchCluster) -> LoadResult:
    """Run the load generator's "submit", "ping", "jobs" or "short" workload at its profiling size."""
    counts = {"submit": (8_000, SUBMIT_THREADS), "ping": (20_000, PING_THREADS), "jobs": (60, 1), "short": (400, 8)}
    return cluster.run_load(workload, *counts[workload])


def _format_result(workload: str, result: LoadResult) -> str:
    """Format a load run's request count, threads, throughput and median latency as one line."""
    rate = f"{result.per_second:.0f}/s" if workload != "short" else f"all jobs ended after {result.last_end_s:.2f} s"
    return f"{workload}: {result.count} requests, {result.threads} threads, {rate}, p50 {result.p50_ms:.2f} ms"


def _start_profiler(py_spy: str, pid: int, samples_path: Path) -> subprocess.Popen[bytes]:
    """Start py-spy sampling the GIL-holding thread of `pid`, with its stacks going to `samples_path`."""
    command = [
        py_spy,
        "record",
        "--pid",
        str(pid),
        "--rate",
        str(SAMPLE_RATE_HZ),
        "--gil",
        "--threads",
        "--format",
        "raw",
    ]
    command += ["--output", str(samples_path), "--duration", "unlimited", "--nonblocking"]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _stop_profiler(profiler: subprocess.Popen[bytes]) -> None:
    """Interrupt py-spy so that it writes its samples, and wait for it to exit."""
    profiler.send_signal(2)
    profiler.wait(60)


def parse_stacks(text: str) -> Stacks:
    """Parse collapsed stacks into (frames, sample count) pairs, with the outermost frame first."""
    parsed = []
    for line in text.splitlines():
        stack, _, count = line.rpartition(" ")
        parsed.append((tuple(stack.split(";")), int(count)))
    return parsed


def format_hotspots(stacks: Stacks, rows: int) -> list[str]:
    """Return report lines for the top threads, and the top functions by self and inclusive time."""
    total = sum(count for _, count in stacks) or 1
    exclusive: collections.Counter[str] = collections.Counter()
    inclusive: collections.Counter[str] = collections.Counter()
    threads: collections.Counter[str] = collections.Counter()
    for stack, count in stacks:
        thread, frames = stack[0], [_strip_line_number(frame) for frame in stack[1:]]
        threads[thread] += count
        exclusive[frames[-1] if frames else thread] += count
        for function in set(frames):
            inclusive[function] += count
    return [
        f"{total} samples of the thread that held the GIL",
        *_format_section("by thread", threads, total, rows),
        *_format_section("by function, self time", exclusive, total, rows),
        *_format_section("by function, including callees", inclusive, total, 2 * rows),
    ]


def _strip_line_number(frame: str) -> str:
    """Turn `name (file:line)` into `name (file)`, so that samples are grouped by function."""
    head, _, line = frame.rpartition(":")
    return f"{head})" if line.rstrip(")").isdigit() else frame


def _format_section(title: str, counter: collections.Counter[str], total: int, rows: int) -> Iterable[str]:
    """Yield a profile table of the `rows` most sampled entries, as percentages of `total` samples."""
    yield ""
    yield f"{title}:"
    for label, count in counter.most_common(rows):
        yield f"  {100 * count / total:5.1f} %  {label}"


@dataclass(frozen=True)
class _ProcessUsage:
    """The CPU time of a process and its exited children, and the context switches of each thread."""

    user_s: float
    system_s: float
    children_s: float
    switches: dict[str, int]

    @staticmethod
    def from_pid(pid: int) -> _ProcessUsage:
        """Read a process's cumulative CPU times and per-thread context switches from /proc."""
        ticks = os.sysconf("SC_CLK_TCK")
        stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        user_s, system_s, *children_s = (int(field) / ticks for field in stat[11:15])
        switches = {task.name: _count_context_switches(task) for task in Path(f"/proc/{pid}/task").iterdir()}
        return _ProcessUsage(user_s, system_s, sum(children_s), switches)

    def since(self, before: _ProcessUsage) -> _ProcessUsage:
        """Return the usage accumulated since an earlier reading."""
        switches = {thread: count - before.switches.get(thread, 0) for thread, count in self.switches.items()}
        children_s = self.children_s - before.children_s
        return _ProcessUsage(self.user_s - before.user_s, self.system_s - before.system_s, children_s, switches)

    def describe(self, label: str, requests: int) -> str:
        """Format the CPU time and context switches per request as one line."""
        cpu_ms = (self.user_s + self.system_s) / requests * 1e3
        switches = sum(self.switches.values()) / requests
        return (
            f"{label} used {cpu_ms:.3f} ms of processor time per request ({self.user_s:.2f} s in user mode,"
            f" {self.system_s:.2f} s in the kernel), its exited children {self.children_s / requests * 1e3:.3f} ms;"
            f" {switches:.1f} context switches per request, in {len(self.switches)} threads"
        )


def _count_context_switches(task_dir: Path) -> int:
    """Return a thread's voluntary plus involuntary context switches from /proc/PID/task/TID."""
    lines = (task_dir / "status").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if "ctxt_switches" in line)


def _process_tree(pid: int) -> list[int]:
    """Return the PIDs of a process and all its descendants, with parents before their children."""
    children = Path(f"/proc/{pid}/task").glob("*/children")
    return [
        pid,
        *(
            descendant
            for path in children
            for child in path.read_text().split()
            for descendant in _process_tree(int(child))
        ),
    ]


def _short_command_line(pid: int) -> str:
    """Return the base names of the first four words of a process's command line."""
    argv = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    return " ".join(Path(arg).name for arg in argv[:4] if arg)
