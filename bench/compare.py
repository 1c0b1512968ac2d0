"""Comparison of FLURM and slurmctld under the same load in one run.

Both clusters are up at the same time, but they take turns, so only one is under load at a time. Measurements that need
an idle cluster come first. Held jobs are submitted to fresh clusters, so that earlier work does not affect their memory
use.
"""

import functools
import os
import platform
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp

from bench import large_cluster, measures, sched_pass, steps
from bench.clusters import BenchCluster, FlurmCluster, StockSlurmCluster
from bench.load import BenchError, build_load_generator
from bench.measures import WorkloadSizes
from bench.report import (
    ABOVE_SLURM,
    AT_MOST_HALF_SLURM,
    AT_MOST_SLURM,
    FLURM_LABEL,
    SLURM_LABEL,
    BenchReport,
    Budget,
    ReportRow,
    at_least_times,
    at_most,
)
from protocol import native

Progress = Callable[[str], None]
STOCK_STARTS = 3


class Comparison:
    """One benchmark run of FLURM against slurmctld, which collects its results in `report`."""

    def __init__(
        self, cluster_types: list[type[BenchCluster]], sizes: WorkloadSizes, directory: Path, progress: Progress
    ) -> None:
        """Prepare an empty report for benchmarking `cluster_types`, without starting any cluster.

        `directory` will hold their state, and `progress` receives status lines.
        """
        self.cluster_types = cluster_types
        self.sizes = sizes
        self.directory = directory
        self.progress = progress
        self.clusters: list[BenchCluster] = []
        self.report = BenchReport(describe_host())

    def run(self) -> None:
        """Run all the benchmarks of FLURM against slurmctld, adding their results to the report."""
        self._run_on_new_clusters(
            self._measure_start_latency, self._measure_short_jobs, self._measure_pings, self._measure_steps
        )
        self._run_on_new_clusters(self._measure_submissions)
        self._measure_listings()
        self._measure_large_clusters()
        self._measure_scheduling_pass()

    def _run_on_new_clusters(self, *measurements: Callable[[], None]) -> None:
        """Run measurements on fresh clusters. If one fails, record the failure and continue."""
        with start_clusters(self.cluster_types, self.directory) as self.clusters:
            self.report.versions = [cluster.version() for cluster in self.clusters]
            for measurement in measurements:
                self.report.syncs_per_second.append(measures.disk_syncs_per_second(self.directory))
                try:
                    measurement()
                except BenchError as error:
                    self.progress(str(error))
                    self.report.failures.append(str(error))

    def _measure_start_latency(self) -> None:
        """Report each idle cluster's median time from starting sbatch until the job runs."""
        self.progress("sbatch to running, idle cluster")
        results: dict[str, list[measures.StartLatency]] = {cluster.name: [] for cluster in self.clusters}
        for _ in range(self.sizes.starts):
            for cluster in self.clusters:
                results[cluster.name].append(measures.start_latency(cluster))
        running = {
            name: statistics.median(sample.running_ms for sample in samples) for name, samples in results.items()
        }
        sbatch = {name: statistics.median(sample.sbatch_ms for sample in samples) for name, samples in results.items()}
        self._add_row("idle cluster, sbatch to running", "ms", running, at_most(15, "ms"))
        self._add_row("  time spent in sbatch itself", "ms", sbatch)

    def _measure_short_jobs(self) -> None:
        """Report how long each cluster takes to run many `true` jobs on a two-CPU node."""
        jobs = self.sizes.short_jobs
        self.progress(f"{jobs} x true")
        measure = functools.partial(measures.time_short_jobs, jobs=jobs)
        results = measures.interleaved_medians(self.clusters, self.sizes.repeats, measure)
        self._add_row(f"{jobs} x true on a 2-CPU node", "s", results, at_most(1.5, "s"))

    def _measure_pings(self) -> None:
        """Report how many pings per second each controller answers for concurrent clients."""
        self.progress("pings")
        measure = functools.partial(measures.ping_rate, count=self.sizes.pings)
        results = measures.interleaved_medians(self.clusters, self.sizes.repeats, measure)
        self._add_row(f"ping, {measures.PING_THREADS} clients", "/s", results, at_least_times(1.5))

    def _measure_steps(self) -> None:
        """Run the job step benchmarks on each cluster and report their medians."""
        self.progress("steps")
        for label, unit, measure in steps.build_benchmarks(self.sizes):
            results = measures.interleaved_medians(self.clusters, self.sizes.repeats, measure)
            self._add_row(label, unit, results, ABOVE_SLURM if unit.endswith("/s") else AT_MOST_SLURM)

    def _measure_submissions(self) -> None:
        """Report each controller's submission rate for one and several clients, and memory per job."""
        jobs, repeats = self.sizes.jobs, self.sizes.repeats
        self.progress(f"submitting {self.sizes.warmup_jobs} held jobs to warm up, then measuring {jobs} more")
        measures.warm_up(self.clusters, self.sizes.warmup_jobs)
        queued = measures.fill_queues(self.clusters, jobs, repeats)
        single_client = functools.partial(measures.submission_rate, count=jobs // 10, threads=1)
        self._add_row(
            "submit, held jobs, 1 client",
            "/s",
            measures.interleaved_medians(self.clusters, repeats, single_client),
            at_least_times(1.2),
        )
        rates = {name: statistics.median(result.per_second) for name, result in queued.items()}
        self._add_row(f"submit, held jobs, {measures.SUBMIT_THREADS} clients", "/s", rates, at_least_times(1.2))
        memory_kib = {name: result.kib_per_job for name, result in queued.items()}
        self._add_row("memory per pending job", "KiB", memory_kib, at_most(1.5, "KiB"))

    def _measure_listings(self) -> None:
        """Report how long fresh clusters take to list a long job queue, first and then repeatedly."""
        jobs = self.sizes.jobs
        listing = functools.partial(measures.time_listing_ms, min_records=jobs)
        first_ms: dict[str, list[float]] = defaultdict(list)
        repeated_ms: dict[str, list[float]] = defaultdict(list)

        def measure_round() -> None:
            """Fill each cluster's queue, then time the first job listing and repeated ones."""
            self.progress(f"listing {jobs} new jobs")
            for cluster in self.clusters:
                measures.submission_rate(cluster, jobs, measures.SUBMIT_THREADS)
                first_ms[cluster.name].append(listing(cluster))
            for name, median_ms in measures.interleaved_medians(self.clusters, self.sizes.listings, listing).items():
                repeated_ms[name].append(median_ms)

        for _ in range(self.sizes.repeats):
            self._run_on_new_clusters(measure_round)
        for label, results, budget in (
            ("first time", first_ms, AT_MOST_SLURM),
            ("repeated", repeated_ms, AT_MOST_HALF_SLURM),
        ):
            medians = {name: statistics.median(times_ms) for name, times_ms in results.items()}
            self._add_row(f"list {jobs:,} jobs, {label}", "ms", medians, budget)

    def _measure_large_clusters(self) -> None:
        """Measure whether a job still starts quickly when many other nodes are unreachable."""
        if not self.sizes.check_budgets or FlurmCluster not in self.cluster_types:
            return
        for unreachable in (0, large_cluster.NODES // 2):
            self.progress(f"{large_cluster.NODES} nodes, {unreachable} of them unreachable")
            with large_cluster.LargeCluster(
                Path(mkdtemp(dir=self.directory)), build_load_generator(self.directory), unreachable
            ) as cluster:
                latencies_ms = [measures.start_latency(cluster).running_ms for _ in range(self.sizes.starts)]
            label = f"{large_cluster.NODES:,} nodes, {unreachable} unreachable, sbatch to running"
            self._add_row(label, "ms", {FLURM_LABEL: statistics.median(latencies_ms)}, at_most(50, "ms"))

    def _measure_scheduling_pass(self) -> None:
        """Report the time of one FLURM backfill pass at two cluster sizes, except in a quick run."""
        if not self.sizes.check_budgets or FlurmCluster not in self.cluster_types:
            return
        self.progress("scheduling pass")
        for scale, max_ms in ((1, 50), (10, 1000)):
            median_ms = statistics.median(measures.scheduling_passes(self.sizes.repeats, scale))
            label = f"scheduling pass, {scale * sched_pass.PENDING:,} pending x {scale * sched_pass.NODES:,} nodes"
            self._add_row(label, "ms", {FLURM_LABEL: median_ms}, at_most(max_ms, "ms"))

    def measure_stock_slurm(self, cluster: BenchCluster) -> None:
        """Measure the job start latency of an untuned Slurm. Short jobs would take minutes and are skipped."""
        self.progress("stock configuration")
        latencies_ms = [measures.start_latency(cluster).running_ms for _ in range(STOCK_STARTS)]
        self.report.rows.append(
            ReportRow("idle cluster, sbatch to running, stock slurm.conf", "ms", statistics.median(latencies_ms), None)
        )

    def _add_row(self, label: str, unit: str, results: dict[str, float], budget: Budget | None = None) -> None:
        """Add a report row from results keyed by cluster name, and show it as progress."""
        checked_budget = budget if self.sizes.check_budgets else None
        row = ReportRow(label, unit, results.get(SLURM_LABEL), results.get(FLURM_LABEL), checked_budget)
        self.report.rows.append(row)
        summary = ", ".join(f"{name} {value:.4g} {unit}" for name, value in results.items())
        self.progress(f"  {label.strip()}: {summary}")


def describe_host() -> str:
    """Describe the benchmark host: its CPUs, kernel, Python version and use of the native core."""
    python = f"Python {platform.python_version()} ({os.path.realpath(sys.executable)})"
    core = "without" if native.core is None else "with"
    return f"{platform.node()}: {os.cpu_count()} CPUs, Linux {platform.release()}, {python}, {core} the native core"


@contextmanager
def start_clusters(cluster_types: list[type[BenchCluster]], directory: Path) -> Iterator[list[BenchCluster]]:
    """Start one cluster of each type under `directory`, and stop them when the context exits."""
    program = build_load_generator(directory)
    with ExitStack() as stack:
        yield [
            stack.enter_context(cluster_type(Path(mkdtemp(dir=directory)), program)) for cluster_type in cluster_types
        ]


def run_comparison(
    cluster_types: list[type[BenchCluster]],
    sizes: WorkloadSizes,
    directory: Path,
    progress: Progress,
    stock: bool = False,
) -> BenchReport:
    """Benchmark the given FLURM and Slurm cluster types under the same load; return the report.

    `stock` also measures slurmctld with default scheduler settings. Raises `BenchError` if a cluster fails to start.
    """
    comparison = Comparison(cluster_types, sizes, directory, progress)
    comparison.run()
    if stock:
        with start_clusters([StockSlurmCluster], directory) as clusters:
            comparison.measure_stock_slurm(clusters[0])
    return comparison.report
