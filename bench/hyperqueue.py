"""Many runs of /bin/true on one node of two CPUs: HyperQueue beside a job array and `flurm.map`, in turns.

    python -m bench.hyperqueue [TASKS [TURNS]]       needs root, and `pip install -e '.[bench]'`

Both are up before the clock starts, in the same sandbox, and are driven from the same Python program: from the first
call that describes the work until all of it is known to have succeeded. Output is thrown away. HyperQueue has a server
and a worker of one user and keeps no journal; each task of the array is a job, on disk and in the history. The
last row is what no array can be below. Processor time is that of the whole machine, which has to be quiet.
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
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import flurm
from bench.load import BenchError
from bench.sides import NODE_CPUS, Flurm

TASKS, TURNS = 2_000, 5
PATIENCE_S = 300
THEIRS = "HyperQueue, worker already running"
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


class Took(NamedTuple):
    """Seconds: on the clock, and of all processors."""

    clock_s: float
    processor_s: float


def main(tasks: int = TASKS, turns: int = TURNS) -> int:
    """Print the table; 1 where it could not be measured."""
    if os.geteuid() != 0 or importlib.util.find_spec("hyperqueue") is None:
        print(
            f"this benchmark needs root and HyperQueue: {sys.executable} -m pip install -e '.[bench]'", file=sys.stderr
        )
        return 1
    try:
        took, version = measured(tasks, turns), importlib.metadata.version("hyperqueue")
    except BenchError as error:
        print(error, file=sys.stderr)
        return 1
    print(f"{tasks:,} x /bin/true on {NODE_CPUS} CPUs; HyperQueue {version}, Python {sys.version.split()[0]}")
    print(table(took, tasks))
    return 0


def measured(tasks: int, turns: int) -> dict[str, list[Took]]:
    """What each turn took, by row. Raises BenchError."""
    directory = Path(tempfile.mkdtemp(prefix="flurm-bench-", dir="/var/tmp"))
    try:
        with _Side(directory, Path()) as side:
            program = f"from bench.hyperqueue import drive; drive({str(directory)!r}, {tasks}, {turns})"
            command = ["env", f"PYTHONPATH={_ROOT}", "TQDM_DISABLE=1", sys.executable, "-c", program]
            done = side.sandbox.run(command, timeout_s=3600)
            if done.exit:
                raise BenchError(f"{done.stderr}\n{side.log_tail()}")
            rows = json.loads(done.stdout.splitlines()[-1])
            return {what: [Took(*turn) for turn in turns] for what, turns in rows.items()}
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def table(rows: dict[str, list[Took]], tasks: int) -> str:
    """Medians, and how those of the clock stand to HyperQueue's."""
    theirs, lines = statistics.median(turn.clock_s for turn in rows[THEIRS]), []
    for what, turns in rows.items():
        clock, processor = zip(*turns, strict=True)
        took, each_ms = statistics.median(clock), statistics.median(processor) / tasks * 1000
        figures = f"{took:7.2f} s  ({min(clock):5.2f} to {max(clock):5.2f})  {each_ms:5.1f} ms of CPU time per task"
        verdict = "" if what == THEIRS else f"{took / theirs:6.2f}  {'ahead' if took < theirs else 'behind'}"
        lines.append(f"{what:<50}{figures}  {verdict}".rstrip())
    return "\n".join(lines)


def drive(directory: str, tasks: int, turns: int) -> None:
    """Within the sandbox: print what `measured` returns."""
    from hyperqueue import Client

    os.chdir(directory)
    os.mkfifo(_BELL)
    ours = flurm.Cluster("flurm.toml")
    with subprocess.Popen([sys.executable, "-c", _SERVER], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as theirs:
        if b"ready\n" not in (theirs.stdout or ()):
            sys.exit("HyperQueue failed to start")
        rows: dict[str, Callable[[int], Took]] = {
            THEIRS: partial(_of_hyperqueue, Client("hyperqueue")),
            "flurm.map, workers already running": partial(_of_workers, ours),
            "flurm.map, including allocation and worker start": partial(_of_map, ours),
            "job array": partial(_of_array, ours),
            "baseline: the job script run in a plain loop": _of_a_loop,
        }
        for row in rows.values():
            row(NODE_CPUS)
        took: dict[str, list[Took]] = {what: [] for what in rows}
        for _ in range(turns):
            for what, row in rows.items():
                took[what].append(row(tasks))
    print(json.dumps(took))


def _of_hyperqueue(client: Any, tasks: int) -> Took:
    from hyperqueue import Job

    began, job = _now(), Job()
    before = [job.program(_TRUE, stdout=None, stderr=None) for _ in range(tasks)]
    job.program(_RING, stdout=None, stderr=None, deps=before)
    submitted = client.submit(job)
    return _until_it_rings(began, lambda: client.wait_for_jobs([submitted]))


def _of_workers(cluster: flurm.Cluster, tasks: int) -> Took:
    with flurm.Executor(ntasks=NODE_CPUS, cluster=cluster) as executor:
        workers: set[int] = set()
        while len(workers) < NODE_CPUS:
            workers.update(executor.map(lambda _: os.getpid(), range(100)))
        began = _now()
        list(executor.map(subprocess.check_call, [_TRUE] * tasks))
        return _since(began)


def _of_map(cluster: flurm.Cluster, tasks: int) -> Took:
    began = _now()
    cluster.map(subprocess.check_call, [_TRUE] * tasks, ntasks=NODE_CPUS)
    return _since(began)


def _of_array(cluster: flurm.Cluster, tasks: int) -> Took:
    began = _now()
    array = cluster.submit(_TRUE, array=range(tasks), output=os.devnull)
    last = cluster.submit(_RING, after=array, output=os.devnull)
    return _until_it_rings(began, lambda: last.wait(check=True))


def _of_a_loop(tasks: int) -> Took:
    script = Path("script").absolute()
    script.write_text(f"#!/bin/sh\n{_TRUE[0]}\n")
    script.chmod(0o700)

    def loop(first: int) -> None:
        for _ in range(first, tasks, NODE_CPUS):
            os.waitpid(os.posix_spawn(script, [script], os.environ), 0)

    with ThreadPoolExecutor(NODE_CPUS) as loops:
        began = _now()
        list(loops.map(loop, range(NODE_CPUS)))
        return _since(began)


def _until_it_rings(began: Took, check: Callable[[], object]) -> Took:
    """Both ask for the end about once a second, which would blur it: a last task says it, after all have succeeded."""
    bell = os.open(_BELL, os.O_RDONLY | os.O_NONBLOCK)
    try:
        if not select.select([bell], [], [], PATIENCE_S)[0]:
            sys.exit(f"the tasks had not all succeeded after {PATIENCE_S} s")
        took = _since(began)
        check()
    finally:
        os.close(bell)
    return took


def _now() -> Took:
    """Since some time."""
    user, nice, system, _, _, interrupts, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return Took(time.perf_counter(), (user + nice + system + interrupts + soft) / os.sysconf("SC_CLK_TCK"))


def _since(began: Took) -> Took:
    return Took(*(now_s - then_s for now_s, then_s in zip(_now(), began, strict=True)))


class _Side(Flurm):
    def toml(self) -> str:
        """With room for the array."""
        return super().toml().replace("max_job_count", "max_array_size = 100000\nmax_job_count")


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
