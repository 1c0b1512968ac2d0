"""Compare the schedule quality of FLURM and Debian's slurmctld. Run: python -m bench.workloads [JOBS]

The three workloads follow published models: Feitelson (1996), Downey (1997), and Lublin and Feitelson (2003). Run times
are compressed to between 3 seconds and 3 minutes, and jobs arrive fast enough to keep 128 CPUs 90 % busy. Each job runs
`sleep` under a real slurmd, and all six clusters run at once. slurmctld is tuned to schedule every second.

The benchmark has the same requirements as the tests and takes about 15 minutes.
"""

import math
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import accumulate, islice
from random import Random

from flurm.simulation.workload.metrics import CompletedJob, mean_slowdown, utilisation
from flurm.simulation.workload.traces import TraceJob
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason

NODES, CPUS, TARGET_LOAD = ("b1", "b2", "b3", "b4"), 128, 0.9
CONF = (
    "NodeName=b[1-4] CPUs=32 CoresPerSocket=32 RealMemory=9000 NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17011-17014]",
    "PartitionName=bench Nodes=b[1-4]",
    "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,bf_interval=1",
    "MinJobAge=7200",
)
WorkloadModel = Callable[[Random], Iterator[tuple[int, float]]]
"""A generator of (CPUs, run time in seconds) for successive jobs."""


def feitelson(rng: Random) -> Iterator[tuple[int, float]]:
    """Yield (CPUs, seconds) for jobs that follow Feitelson's model.

    Small sizes and powers of two are common, larger jobs run longer, and jobs are repeated.
    """
    sizes = range(1, CPUS + 1)
    weights = [size**-1.5 * (1 if size & size - 1 else 2 + size**0.5) for size in sizes]
    while True:
        (size,) = rng.choices(sizes, weights)
        mean_s = 50 if rng.random() < 0.9 - 0.65 * (size / CPUS) ** 0.5 else rng.choice((900, 900, 20_000))
        yield from [(size, rng.expovariate(1 / mean_s))] * min(10, int(rng.paretovariate(1.5)))


def downey(rng: Random) -> Iterator[tuple[int, float]]:
    """Yield (CPUs, seconds) for jobs that follow Downey's model, with log-uniform size and total work."""
    while True:
        size = int(CPUS ** rng.random())
        yield size, math.exp(rng.uniform(2, 12)) / size


def lublin(rng: Random) -> Iterator[tuple[int, float]]:
    """Yield (CPUs, seconds) for jobs that follow Lublin and Feitelson's model.

    A quarter of the jobs are serial, and most other sizes are powers of two. The logarithm of the run time is bimodal.
    """
    while True:
        power = rng.uniform(0.8, 4.5) if rng.random() < 0.86 else rng.uniform(4.5, 7)
        size = 1 if rng.random() < 0.244 else round(2 ** (round(power) if rng.random() < 0.75 else power))
        is_short = rng.random() < 0.78 - 0.0054 * size
        yield size, math.exp(rng.gammavariate(4.2, 0.94) if is_short else rng.gammavariate(312, 0.03))


def generate_workload(model: WorkloadModel, count: int) -> list[TraceJob]:
    """Generate a trace of `count` jobs, with time limits of up to five times their run times."""
    rng = Random(1)
    jobs = [(size, min(180, 3 + round(seconds**0.5 / 5))) for size, seconds in islice(model(rng), count)]
    gap_s = sum(size * run_s for size, run_s in jobs) / CPUS / TARGET_LOAD / count
    times_s = accumulate(rng.expovariate(1 / gap_s) for _ in jobs)
    return [
        TraceJob(round(at_s), run_s, size, int(run_s * rng.uniform(1, 5)) + 5)
        for at_s, (size, run_s) in zip(times_s, jobs, strict=True)
    ]


def start_cluster(controller: str) -> AccountingSandbox:
    """Start a cluster whose controller is "slurmctld" or "flurm", and return it ready for jobs."""
    accounting = "flurmdbd" if controller == "slurmctld" else "embedded"
    return AccountingSandbox(Deployment(accounting, "sqlite", controller, "slurmd"), conf=CONF, nodes=NODES)


def run_workload(jobs: list[TraceJob], cluster: AccountingSandbox) -> list[CompletedJob]:
    """Run the jobs in real time, and return them with the submit and end times that squeue reports."""
    lines = [
        f"sleep $(({job.submit_s} > SECONDS ? {job.submit_s} - SECONDS : 0)); "
        f"sbatch -Q -p bench -o /dev/null -n {job.cpus} -t {-(-job.limit_s // 60)} --wrap 'exec sleep {job.run_s}'"
        for job in jobs
    ]
    controller = cluster.deployment.controller
    cluster.write("/mnt/root/jobs", "\n".join([*lines, "while squeue -h | grep -q .; do sleep 2; done\n"]))
    cluster.check_output("bash -e jobs", timeout_s=7200)
    rows = cluster.check_output("SLURM_TIME_FORMAT=%s squeue -h -t all -S i -o '%V %e %T %r %i'").splitlines()
    if failed := [row for row in rows if "COMPLETED" not in row]:
        print(f"{controller}: {len(failed)} jobs did not complete: {failed[:5]}", file=sys.stderr, flush=True)
    assert len(rows) == len(jobs), f"{controller} lists an unexpected number of jobs: {len(rows)}\n{cluster.logs()}"
    times = ([*map(int, row.split()[:2])] for row in rows)
    return [
        CompletedJob("", job.cpus, submit_s, job.run_s, end_s)
        for job, (submit_s, end_s) in zip(jobs, times, strict=True)
    ]


def main(count: int = 500) -> None:
    """Run three synthetic workloads on slurmctld and FLURM; print their slowdown and utilisation.

    Each workload has `count` jobs.
    """
    if reason := accounting_skip_reason("22.05"):
        sys.exit(reason)
    with ExitStack() as stack:
        # Start the clusters one at a time. On a busy host, six concurrent starts would exceed the startup timeout.
        clusters = {
            model: [stack.enter_context(closing(start_cluster(item))) for item in ("slurmctld", "flurm")]
            for model in (feitelson, downey, lublin)
        }
        print("all benchmark clusters are ready", file=sys.stderr, flush=True)
        pool = stack.enter_context(ThreadPoolExecutor(6))
        runs = {
            model.__name__: [pool.submit(run_workload, generate_workload(model, count), item) for item in pair]
            for model, pair in clusters.items()
        }
    print(f"{'slowdown: slurmctld':>32}{'flurm':>8}{'ratio':>7}{'utilisation: slurmctld':>26}{'flurm':>8}{'ratio':>7}")
    for name, pair in runs.items():
        (a, b), (c, d) = zip(
            *((mean_slowdown(run.result()), utilisation(run.result(), CPUS)) for run in pair), strict=True
        )
        print(f"{name:12}{a:20.2f}{b:8.2f}{b / a:7.2f}{c:26.3f}{d:8.3f}{d / c:7.2f}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
