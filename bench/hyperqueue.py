"""Many runs of /bin/true on one node of two CPUs: HyperQueue beside a job array and `flurm.map`, in turns.

    python -m bench.hyperqueue [TASKS [TURNS]]       needs root, and `pip install -e '.[bench]'`

Both are up before the clock starts, in the same sandbox, and are driven from the same Python program: from the first
call that describes the work until all of it is known to have succeeded. Output is thrown away. HyperQueue has a server
and a worker of one user and keeps no journal; each task of the array is a job, on disk and in the history.
"""

from __future__ import annotations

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
from functools import partial
from pathlib import Path
from typing import Any

import flurm
from bench.load import BenchError
from bench.sides import NODE_CPUS, Flurm

TASKS, TURNS = 2_000, 5
PATIENCE_S = 300
THEIRS = "HyperQueue, its worker is there"
_ROOT = Path(__file__).resolve().parents[1]
_TRUE = ["/bin/true"]
_BELL = "bell"
_RING = ["/bin/sh", "-c", f"echo > {_BELL}"]
_SERVER = f"""
import os, sys
from hyperqueue.cluster import LocalCluster, WorkerConfig
with LocalCluster(os.path.abspath("hyperqueue"), WorkerConfig(cores={NODE_CPUS})):
    print("ready", flush=True)
    sys.stdin.read()
"""
"""Its worker forks for each task, so it gets a process that holds nothing else."""


def main(tasks: int = TASKS, turns: int = TURNS) -> int:
    """Print the table; 1 where it could not be measured."""
    if os.geteuid() != 0 or importlib.util.find_spec("hyperqueue") is None:
        print(f"needs root, and HyperQueue: {sys.executable} -m pip install -e '.[bench]'", file=sys.stderr)
        return 1
    try:
        seconds, version = measured(tasks, turns), importlib.metadata.version("hyperqueue")
    except BenchError as error:
        print(error, file=sys.stderr)
        return 1
    print(f"{tasks:,} x /bin/true on {NODE_CPUS} CPUs; HyperQueue {version}, Python {sys.version.split()[0]}")
    print(table(seconds))
    return 0


def measured(tasks: int, turns: int) -> dict[str, list[float]]:
    """The seconds of each turn, by row. Raises BenchError."""
    directory = Path(tempfile.mkdtemp(prefix="flurm-bench-", dir="/var/tmp"))
    try:
        with _Side(directory, Path()) as side:
            program = f"from bench.hyperqueue import drive; drive({str(directory)!r}, {tasks}, {turns})"
            command = ["env", f"PYTHONPATH={_ROOT}", "TQDM_DISABLE=1", sys.executable, "-c", program]
            done = side.sandbox.run(command, timeout_s=3600)
            if done.exit:
                raise BenchError(f"{done.stderr}\n{side.log_tail()}")
            return json.loads(done.stdout.splitlines()[-1])
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def table(seconds: dict[str, list[float]]) -> str:
    """Medians, and how they stand to HyperQueue's."""
    theirs, lines = statistics.median(seconds[THEIRS]), []
    for what, turns in seconds.items():
        took = statistics.median(turns)
        verdict = "" if what == THEIRS else f"{took / theirs:6.2f}  {'ahead' if took < theirs else 'behind'}"
        lines.append(f"{what:<48}{took:7.2f} s  ({min(turns):.2f} to {max(turns):.2f})  {verdict}".rstrip())
    return "\n".join(lines)


def drive(directory: str, tasks: int, turns: int) -> None:
    """Within the sandbox: print what `measured` returns."""
    from hyperqueue import Client

    os.chdir(directory)
    os.mkfifo(_BELL)
    ours = flurm.Cluster("flurm.toml")
    with subprocess.Popen([sys.executable, "-c", _SERVER], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as theirs:
        if b"ready\n" not in (theirs.stdout or ()):
            sys.exit("HyperQueue has not started")
        rows: dict[str, Callable[[int], float]] = {
            THEIRS: partial(_of_hyperqueue, Client("hyperqueue")),
            "flurm.map, its workers are there": partial(_of_workers, ours),
            "flurm.map, with its allocation and their start": partial(_of_map, ours),
            "job array": partial(_of_array, ours),
        }
        for row in rows.values():
            row(NODE_CPUS)
        seconds: dict[str, list[float]] = {what: [] for what in rows}
        for _ in range(turns):
            for what, row in rows.items():
                seconds[what].append(row(tasks))
    print(json.dumps(seconds))


def _of_hyperqueue(client: Any, tasks: int) -> float:
    from hyperqueue import Job

    began_s, job = time.perf_counter(), Job()
    before = [job.program(_TRUE, stdout=None, stderr=None) for _ in range(tasks)]
    job.program(_RING, stdout=None, stderr=None, deps=before)
    submitted = client.submit(job)
    return _until_it_rings(began_s, lambda: client.wait_for_jobs([submitted]))


def _of_workers(cluster: flurm.Cluster, tasks: int) -> float:
    with flurm.Executor(ntasks=NODE_CPUS, cluster=cluster) as executor:
        workers: set[int] = set()
        while len(workers) < NODE_CPUS:
            workers.update(executor.map(lambda _: os.getpid(), range(100)))
        began_s = time.perf_counter()
        list(executor.map(subprocess.check_call, [_TRUE] * tasks))
        return time.perf_counter() - began_s


def _of_map(cluster: flurm.Cluster, tasks: int) -> float:
    began_s = time.perf_counter()
    cluster.map(subprocess.check_call, [_TRUE] * tasks, ntasks=NODE_CPUS)
    return time.perf_counter() - began_s


def _of_array(cluster: flurm.Cluster, tasks: int) -> float:
    began_s = time.perf_counter()
    array = cluster.submit(_TRUE, array=range(tasks), output=os.devnull)
    last = cluster.submit(_RING, after=array, output=os.devnull)
    return _until_it_rings(began_s, lambda: last.wait(check=True))


def _until_it_rings(began_s: float, check: Callable[[], object]) -> float:
    """Both ask for the end about once a second, which would blur it: a last task says it, after all have succeeded."""
    bell = os.open(_BELL, os.O_RDONLY | os.O_NONBLOCK)
    try:
        if not select.select([bell], [], [], PATIENCE_S)[0]:
            sys.exit(f"the tasks had not all succeeded after {PATIENCE_S} s")
        took_s = time.perf_counter() - began_s
        check()
    finally:
        os.close(bell)
    return took_s


class _Side(Flurm):
    def toml(self) -> str:
        """With room for the array."""
        return super().toml().replace("max_job_count", "max_array_size = 100000\nmax_job_count")


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
