"""Compare HyperQueue with job arrays and `flurm.map`. Run: python -m bench.hyperqueue [TASKS [ROUNDS]]

The workload is many runs of /bin/true on one node with two CPUs, with output discarded. It needs root and `pip install
-e '.[bench]'`.

Both systems start in the same sandbox before timing begins, and one Python program drives them in turn. The time runs
from the first call that describes the work until all tasks are known to have succeeded. CPU time is measured for the
whole host, which must otherwise be idle.

HyperQueue runs a single-user server and worker without a journal, whereas each array task is a job that is stored on
disk and in accounting. The last row is a lower bound for a job array.
"""

import importlib.metadata
import importlib.util
import json
import os
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import flurm
from bench.clusters import NODE_CPUS, FlurmCluster
from bench.load import BenchError

TASKS, ROUNDS = 2_000, 5
TIMEOUT_S = 300
HYPERQUEUE_LABEL = "HyperQueue, worker already running"
_ROOT = Path(__file__).resolve().parents[1]
_TRUE_COMMAND = ["/bin/true"]
_DONE_FIFO = "bell"
_SIGNAL_DONE_COMMAND = ["/bin/sh", "-c", f"echo > {_DONE_FIFO}"]
_SERVER_SCRIPT = f"""
import os, sys
from hyperqueue.cluster import LocalCluster, WorkerConfig
with LocalCluster(os.path.abspath("hyperqueue"), WorkerConfig(cores={NODE_CPUS})):
    print("ready", flush=True)
    sys.stdin.read()
"""
"""HyperQueue's worker forks for each task, so it runs in a process with nothing else loaded."""


class Timing(NamedTuple):
    """Wall-clock time and the CPU time of the whole host, in seconds."""

    wall_s: float
    cpu_s: float


def main(tasks: int = TASKS, rounds: int = ROUNDS) -> int:
    """Time trivial tasks under HyperQueue and FLURM and print a table. Return 0, or 1 on failure."""
    if os.geteuid() != 0 or importlib.util.find_spec("hyperqueue") is None:
        print(
            f"this benchmark needs root and HyperQueue: {sys.executable} -m pip install -e '.[bench]'", file=sys.stderr
        )
        return 1
    try:
        timings, version = measure(tasks, rounds), importlib.metadata.version("hyperqueue")
    except BenchError as error:
        print(error, file=sys.stderr)
        return 1
    print(f"{tasks:,} x /bin/true on {NODE_CPUS} CPUs; HyperQueue {version}, Python {sys.version.split()[0]}")
    print(format_table(timings, tasks))
    return 0


def measure(tasks: int, rounds: int) -> dict[str, list[Timing]]:
    """Time runs of /bin/true under HyperQueue and FLURM in a sandbox, or raise `BenchError`.

    Return the timing of each round, keyed by the way in which the tasks were run.
    """
    directory = Path(tempfile.mkdtemp(prefix="flurm-bench-", dir="/var/tmp"))
    try:
        with _LargeArrayCluster(directory, Path()) as cluster:
            program = f"from bench.hyperqueue import drive; drive({str(directory)!r}, {tasks}, {rounds})"
            command = ["env", f"PYTHONPATH={_ROOT}", "TQDM_DISABLE=1", sys.executable, "-c", program]
            result = cluster.sandbox.run(command, timeout_s=3600)
            if result.exit:
                raise BenchError(f"{result.stderr}\n{cluster.log_tail()}")
            rows = json.loads(result.stdout.splitlines()[-1])
            return {label: [Timing(*timing) for timing in rounds] for label, rounds in rows.items()}
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def format_table(rows: dict[str, list[Timing]], tasks: int) -> str:
    """Format the median timings of each case, with its wall time relative to HyperQueue's."""
    baseline_s, lines = statistics.median(timing.wall_s for timing in rows[HYPERQUEUE_LABEL]), []
    for label, rounds in rows.items():
        wall, cpu = zip(*rounds, strict=True)
        median_s, task_ms = statistics.median(wall), statistics.median(cpu) / tasks * 1000
        columns = f"{median_s:7.2f} s  ({min(wall):5.2f} to {max(wall):5.2f})  {task_ms:5.1f} ms of CPU time per task"
        verdict = (
            ""
            if label == HYPERQUEUE_LABEL
            else f"{median_s / baseline_s:6.2f}  {'ahead' if median_s < baseline_s else 'behind'}"
        )
        lines.append(f"{label:<50}{columns}  {verdict}".rstrip())
    return "\n".join(lines)


def drive(directory: str, tasks: int, rounds: int) -> None:
    """Time runs of /bin/true with HyperQueue, `flurm.map`, a job array and a plain loop.

    This runs inside the sandbox, and prints the timings as JSON for `measure`.
    """
    from hyperqueue import Client

    os.chdir(directory)
    os.mkfifo(_DONE_FIFO)
    cluster = flurm.Cluster("flurm.toml")
    with subprocess.Popen(
        [sys.executable, "-c", _SERVER_SCRIPT], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as server:
        if b"ready\n" not in (server.stdout or ()):
            sys.exit("HyperQueue failed to start")
        cases: dict[str, Callable[[int], Timing]] = {
            HYPERQUEUE_LABEL: partial(_time_hyperqueue, Client("hyperqueue")),
            "flurm.map, workers already running": partial(_time_warm_executor, cluster),
            "flurm.map, including allocation and worker start": partial(_time_map, cluster),
            "job array": partial(_time_job_array, cluster),
            "baseline: the job script run in a plain loop": _time_plain_loop,
        }
        for run_case in cases.values():
            run_case(NODE_CPUS)
        timings: dict[str, list[Timing]] = {label: [] for label in cases}
        for _ in range(rounds):
            for label, run_case in cases.items():
                timings[label].append(run_case(tasks))
    print(json.dumps(timings))


def _time_hyperqueue(client: Any, tasks: int) -> Timing:
    """Time `tasks` runs of /bin/true as one HyperQueue job, from building it to its completion."""
    from hyperqueue import Job

    start, job = _read_clocks(), Job()
    dependencies = [job.program(_TRUE_COMMAND, stdout=None, stderr=None) for _ in range(tasks)]
    job.program(_SIGNAL_DONE_COMMAND, stdout=None, stderr=None, deps=dependencies)
    submitted = client.submit(job)
    return _time_until_done(start, lambda: client.wait_for_jobs([submitted]))


def _time_warm_executor(cluster: flurm.Cluster, tasks: int) -> Timing:
    """Time the tasks on a `flurm.Executor` whose workers are already running."""
    with flurm.Executor(ntasks=NODE_CPUS, cluster=cluster) as executor:
        workers: set[int] = set()
        while len(workers) < NODE_CPUS:
            workers.update(executor.map(lambda _: os.getpid(), range(100)))
        start = _read_clocks()
        list(executor.map(subprocess.check_call, [_TRUE_COMMAND] * tasks))
        return _elapsed_since(start)


def _time_map(cluster: flurm.Cluster, tasks: int) -> Timing:
    """Time the tasks with `Cluster.map`, including the allocation and worker startup."""
    start = _read_clocks()
    cluster.map(subprocess.check_call, [_TRUE_COMMAND] * tasks, ntasks=NODE_CPUS)
    return _elapsed_since(start)


def _time_job_array(cluster: flurm.Cluster, tasks: int) -> Timing:
    """Time `tasks` runs of /bin/true as a FLURM job array, from submission to completion."""
    start = _read_clocks()
    array = cluster.submit(_TRUE_COMMAND, array=range(tasks), output=os.devnull)
    final_job = cluster.submit(_SIGNAL_DONE_COMMAND, after=array, output=os.devnull)
    return _time_until_done(start, lambda: final_job.wait(check=True))


def _time_plain_loop(tasks: int) -> Timing:
    """Time running the job script directly, with one loop per CPU and no scheduler."""
    script = Path("script").absolute()
    script.write_text(f"#!/bin/sh\n{_TRUE_COMMAND[0]}\n")
    script.chmod(0o700)

    def run_share(first: int) -> None:
        """Run this thread's share of the tasks, one after another."""
        for _ in range(first, tasks, NODE_CPUS):
            os.waitpid(os.posix_spawn(script, [script], os.environ), 0)

    with ThreadPoolExecutor(NODE_CPUS) as pool:
        start = _read_clocks()
        list(pool.map(run_share, range(NODE_CPUS)))
        return _elapsed_since(start)


def _time_until_done(start: Timing, check: Callable[[], object]) -> Timing:
    """Wait for a workload's end signal, call `check`, and return the time from `start` to the signal.

    HyperQueue and FLURM poll for completion about once a second, which is too coarse. A final task that depends on all
    the others writes to a FIFO instead.
    """
    fifo = os.open(_DONE_FIFO, os.O_RDONLY | os.O_NONBLOCK)
    try:
        if not select.select([fifo], [], [], TIMEOUT_S)[0]:
            sys.exit(f"the tasks had not all succeeded after {TIMEOUT_S} s")
        elapsed = _elapsed_since(start)
        check()
    finally:
        os.close(fifo)
    return elapsed


def _read_clocks() -> Timing:
    """Return the current wall-clock and host CPU counters, which have an arbitrary origin."""
    user, nice, system, _, _, interrupts, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return Timing(time.perf_counter(), (user + nice + system + interrupts + softirq) / os.sysconf("SC_CLK_TCK"))


def _elapsed_since(start: Timing) -> Timing:
    """Return the wall-clock time and whole-host CPU time used since the reading `start`."""
    return Timing(*(now_s - start_s for now_s, start_s in zip(_read_clocks(), start, strict=True)))


class _LargeArrayCluster(FlurmCluster):
    """A FLURM benchmark cluster that accepts large job arrays."""

    def render_config(self) -> str:
        """Return the contents of flurm.toml with a raised `max_array_size`."""
        return super().render_config().replace("max_job_count", "max_array_size = 100000\nmax_job_count")


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
