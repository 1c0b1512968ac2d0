"""How well FLURM and Debian's slurmctld serve the same jobs. Run: python -m bench.workloads [JOBS]

Three workloads have the shapes of published models: Feitelson's (1996), Downey's (1997), and Lublin and Feitelson's
(2003). Their run times are drawn together to 3 s at least and 3 minutes at most, and jobs come fast enough to keep 128
CPUs 90 % busy. Each runs as `sleep` under real slurmd; all six clusters run at once. slurmctld is tuned to plan every
second. Needs what the tests need, and a quarter of an hour.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import accumulate, islice
from random import Random

from flurm.simulation.workload.figures import Served, slowdown, utilisation
from flurm.simulation.workload.traces import Past
from tests.accounting.office import Cast, Office, why_not

NODES, CPUS, LOAD = ("b1", "b2", "b3", "b4"), 128, 0.9
CONF = (
    "NodeName=b[1-4] CPUs=32 CoresPerSocket=32 RealMemory=9000 NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17011-17014]",
    "PartitionName=bench Nodes=b[1-4]",
    "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,bf_interval=1",
    "MinJobAge=7200",
)
Model = Callable[[Random], Iterator[tuple[int, float]]]
"""CPUs and seconds of one job after the other."""


def feitelson(draw: Random) -> Iterator[tuple[int, float]]:
    """Small sizes and powers of two are common, larger jobs run longer, and jobs are repeated."""
    sizes = range(1, CPUS + 1)
    weights = [size**-1.5 * (1 if size & size - 1 else 2 + size**0.5) for size in sizes]
    while True:
        (size,) = draw.choices(sizes, weights)
        mean_s = 50 if draw.random() < 0.9 - 0.65 * (size / CPUS) ** 0.5 else draw.choice((900, 900, 20_000))
        yield from [(size, draw.expovariate(1 / mean_s))] * min(10, int(draw.paretovariate(1.5)))


def downey(draw: Random) -> Iterator[tuple[int, float]]:
    """The logarithms of sizes and of the work are uniform."""
    while True:
        size = int(CPUS ** draw.random())
        yield size, math.exp(draw.uniform(2, 12)) / size


def lublin(draw: Random) -> Iterator[tuple[int, float]]:
    """A quarter are serial, most others powers of two; the logarithm of the run time has two humps."""
    while True:
        power = draw.uniform(0.8, 4.5) if draw.random() < 0.86 else draw.uniform(4.5, 7)
        size = 1 if draw.random() < 0.244 else round(2 ** (round(power) if draw.random() < 0.75 else power))
        is_short = draw.random() < 0.78 - 0.0054 * size
        yield size, math.exp(draw.gammavariate(4.2, 0.94) if is_short else draw.gammavariate(312, 0.03))


def workload(model: Model, count: int) -> list[Past]:
    """Users ask for up to five times what they need."""
    draw = Random(1)
    jobs = [(size, min(180, 3 + round(seconds**0.5 / 5))) for size, seconds in islice(model(draw), count)]
    gap_s = sum(size * run_s for size, run_s in jobs) / CPUS / LOAD / count
    times_s = accumulate(draw.expovariate(1 / gap_s) for _ in jobs)
    return [
        Past(round(at_s), run_s, size, int(run_s * draw.uniform(1, 5)) + 5)
        for at_s, (size, run_s) in zip(times_s, jobs, strict=True)
    ]


def cluster_of(controller: str) -> Office:
    """One that is ready for jobs."""
    keeper = "flurmdbd" if controller == "slurmctld" else "embedded"
    return Office(Cast(keeper, "sqlite", controller, "slurmd"), conf=CONF, nodes=NODES)


def served(jobs: list[Past], office: Office) -> list[Served]:
    """As the controller tells it afterwards."""
    lines = [
        f"sleep $(({job.submit_s} > SECONDS ? {job.submit_s} - SECONDS : 0)); "
        f"sbatch -Q -p bench -o /dev/null -n {job.cpus} -t {-(-job.limit_s // 60)} --wrap 'exec sleep {job.run_s}'"
        for job in jobs
    ]
    controller = office.cast.controller
    office.write("/mnt/root/jobs", "\n".join([*lines, "while squeue -h | grep -q .; do sleep 2; done\n"]))
    office.does("bash -e jobs", timeout_s=7200)
    rows = office.does("SLURM_TIME_FORMAT=%s squeue -h -t all -S i -o '%V %e %T %r %i'").splitlines()
    if failed := [row for row in rows if "COMPLETED" not in row]:
        print(f"{controller}: {len(failed)} jobs did not complete: {failed[:5]}", file=sys.stderr, flush=True)
    assert len(rows) == len(jobs), f"{controller} lists an unexpected number of jobs: {len(rows)}\n{office.logs()}"
    times = ([*map(int, row.split()[:2])] for row in rows)
    return [
        Served("", job.cpus, submit_s, job.run_s, end_s) for job, (submit_s, end_s) in zip(jobs, times, strict=True)
    ]


def main(count: int = 500) -> None:
    """Print a line for each workload."""
    if reason := why_not("22.05"):
        sys.exit(reason)
    with ExitStack() as stack:
        # One after the other: on a busy machine, six that start at once take longer than anybody waits for one.
        clusters = {
            model: [stack.enter_context(closing(cluster_of(each))) for each in ("slurmctld", "flurm")]
            for model in (feitelson, downey, lublin)
        }
        print("all benchmark clusters are ready", file=sys.stderr, flush=True)
        pool = stack.enter_context(ThreadPoolExecutor(6))
        runs = {
            model.__name__: [pool.submit(served, workload(model, count), each) for each in both]
            for model, both in clusters.items()
        }
    print(f"{'slowdown: slurmctld':>32}{'flurm':>8}{'ratio':>7}{'utilisation: slurmctld':>26}{'flurm':>8}{'ratio':>7}")
    for name, both in runs.items():
        (a, b), (c, d) = zip(*((slowdown(run.result()), utilisation(run.result(), CPUS)) for run in both), strict=True)
        print(f"{name:12}{a:20.2f}{b:8.2f}{b / a:7.2f}{c:26.3f}{d:8.3f}{d / c:7.2f}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
