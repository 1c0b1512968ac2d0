"""The individual measurements that the benchmarks take.

- Start latency: from starting `sbatch` on an idle cluster to the job's first command. The job prints its own timestamp,
  so polling does not affect the result.
- Short jobs: from the first submission to the end of many `true` jobs, which 8 threads submit to one node with two
  CPUs. The last job is polled every 20 ms, and all jobs once it has ended.
- Pings: slurm_ping calls from 16 threads of one process.
- Submissions: slurm_submit_batch_job calls for held jobs, from 1 and 8 threads of one process. FLURM makes each job
  durable before it responds, whereas slurmctld saves its state some seconds later.
- Scheduling pass: one full pass in this process, on the cluster from bench/sched_pass.py.
- Memory: the growth of the controller's resident memory per job, after the first 12,000 jobs.
- Listing: slurm_load_jobs for all jobs with details. The first listing after the submissions is measured on fresh
  clusters, separately from later ones.
"""

import os
import shlex
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from bench import sched_pass
from bench.clusters import BenchCluster
from bench.load import BenchError
from flurm.sched.policies import Backfill
from flurm.sched.queue import queue_order
from tests.support.hosts.network import Host

PING_THREADS, SUBMIT_THREADS = 16, 8

_START_LATENCY_SCRIPT = r"""
cd {directory}
printf '#!/bin/bash\necho $EPOCHREALTIME\n' > start.sh
rm -f start.out
while [ -n "$(squeue -h)" ]; do sleep 0.05; done
sleep 0.5
begun=$EPOCHREALTIME
sbatch -Q -o start.out start.sh || exit 1
returned=$EPOCHREALTIME
while [ ! -s start.out ]; do sleep 0.01; done
echo "$begun $returned $(cat start.out)"
"""


@dataclass(frozen=True)
class WorkloadSizes:
    """The sizes of the workloads with which FLURM and slurmctld are compared.

    `check_budgets` is false for runs too small to compare with the performance targets.
    """

    repeats: int = 5
    starts: int = 7
    short_jobs: int = 200
    pings: int = 8_000
    jobs: int = 10_000
    warmup_jobs: int = 12_000
    """Enough jobs for a controller to open its database, take a snapshot and fill its ring buffer of trace spans."""
    listings: int = 7
    steps: int = 100
    output_mb: int = 200
    check_budgets: bool = True


FULL = WorkloadSizes()
QUICK = WorkloadSizes(
    repeats=1,
    starts=2,
    short_jobs=4,
    pings=300,
    jobs=100,
    warmup_jobs=8,
    listings=2,
    steps=2,
    output_mb=1,
    check_budgets=False,
)


@dataclass(frozen=True)
class StartLatency:
    """The milliseconds from starting `sbatch` until the job runs, and until `sbatch` exits."""

    running_ms: float
    sbatch_ms: float


def start_latency(cluster: BenchCluster) -> StartLatency:
    """Measure how long one `sbatch` job takes to start on the idle cluster, or raise `BenchError`."""
    result = cluster.run(_START_LATENCY_SCRIPT.format(directory=shlex.quote(str(cluster.directory))))
    timestamps = result.stdout.split()
    if result.exit or len(timestamps) != 3:
        raise BenchError(
            f"{cluster.name}: cannot measure job start latency: {result.stdout}{result.stderr}\n{cluster.log_tail()}"
        )
    started, returned, running = map(float, timestamps)
    return StartLatency((running - started) * 1e3, (returned - started) * 1e3)


def time_start_s(host: Host, user: str) -> float:
    """Return the time from the start of `flurm run` on a joined host until the job's first command runs."""
    begun, started = host.check("date +%s.%N; flurm run date +%s.%N | tail -n 1", user).split()
    return float(started) - float(begun)


def time_short_jobs(cluster: BenchCluster, jobs: int) -> float:
    """Run `jobs` trivial jobs, and return the seconds from the first submission to the last job's end."""
    return cluster.run_load("short", jobs, SUBMIT_THREADS).last_end_s


def submission_rate(cluster: BenchCluster, count: int, threads: int) -> float:
    """Submit `count` held jobs and return the submissions per second."""
    return cluster.run_load("submit", count, threads).per_second


def ping_rate(cluster: BenchCluster, count: int) -> float:
    """Send `count` pings and return the pings per second."""
    return cluster.run_load("ping", count, PING_THREADS).per_second


@dataclass(frozen=True)
class QueueFillResult:
    """The submission rate of each batch that filled the queue, and the memory per job in KiB."""

    per_second: tuple[float, ...]
    kib_per_job: float


def warm_up(clusters: list[BenchCluster], jobs: int) -> None:
    """Submit held jobs, then wait for the controllers to finish the resulting background work."""
    for cluster in clusters:
        submission_rate(cluster, jobs, SUBMIT_THREADS)
    time.sleep(jobs / 4000)


def fill_queues(clusters: list[BenchCluster], jobs: int, batches: int) -> dict[str, QueueFillResult]:
    """Submit `jobs` held jobs to each cluster in alternating batches, and return results by name.

    Memory per job is the median over the batches, because writing a snapshot temporarily uses more memory than
    thousands of jobs.
    """
    rates: dict[str, list[float]] = {cluster.name: [] for cluster in clusters}
    growth_kib: dict[str, list[float]] = {cluster.name: [] for cluster in clusters}
    resident_kib = {cluster.name: cluster.resident_kib() for cluster in clusters}
    for batch in range(batches):
        size = jobs * (batch + 1) // batches - jobs * batch // batches
        for cluster in clusters:
            rates[cluster.name].append(submission_rate(cluster, size, SUBMIT_THREADS))
            before_kib, resident_kib[cluster.name] = resident_kib[cluster.name], cluster.resident_kib()
            growth_kib[cluster.name].append((resident_kib[cluster.name] - before_kib) / size)
    return {name: QueueFillResult(tuple(rates[name]), statistics.median(growth_kib[name])) for name in rates}


def time_listing_ms(cluster: BenchCluster, min_records: int) -> float:
    """Return the milliseconds needed to list all jobs. Raises `BenchError` if records are missing."""
    result = cluster.run_load("jobs", 1)
    if result.records < min_records:
        raise BenchError(f"{cluster.name}: {result.records} job records listed, at least {min_records} expected")
    return result.first_ms


def interleaved_medians(
    clusters: list[BenchCluster], repeats: int, measure: Callable[[BenchCluster], float]
) -> dict[str, float]:
    """Measure the clusters in turn `repeats` times, and return each one's median by name."""
    samples: dict[str, list[float]] = {cluster.name: [] for cluster in clusters}
    for _ in range(repeats):
        for cluster in clusters:
            samples[cluster.name].append(measure(cluster))
    return {name: statistics.median(values) for name, values in samples.items()}


def scheduling_passes(repeats: int, scale: int = 1) -> list[float]:
    """Time full scheduling passes on a busy cluster, including queue ordering, in milliseconds.

    `--against` calls this function by name in other checkouts, so the name must not change.
    """
    state = sched_pass.build_cluster(busy=True, scale=scale)
    times_ms = []
    for _ in range(repeats):
        start_s = time.perf_counter()
        Backfill().plan(state, queue_order(state, 0), 0)
        times_ms.append((time.perf_counter() - start_s) * 1e3)
    return times_ms


def disk_syncs_per_second(directory: Path, count: int = 200) -> float:
    """Measure how many sequential 4 KiB writes the disk can sync per second."""
    fd, path = tempfile.mkstemp(dir=directory)
    try:
        start_s = time.perf_counter()
        for _ in range(count):
            os.write(fd, bytes(4096))
            os.fdatasync(fd)
        return count / (time.perf_counter() - start_s)
    finally:
        os.close(fd)
        Path(path).unlink()
