"""Check for performance regressions against another checkout. Run: python -m bench --against DIR

Each round starts new clusters from both checkouts in turn, and the order alternates between rounds. Each checkout runs
its own code. A function in `BENCHMARKS` measures one checkout once and yields its samples, and its name appears in the
progress output. bench/differences.py separates real changes from noise. `--select` limits a run to some rows.
"""

import statistics
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from bench import measures, sched_pass
from bench.checkout import THIS_CHECKOUT, Checkout
from bench.clusters import FlurmCluster
from bench.compare import describe_host
from bench.differences import RegressionReport
from bench.load import BenchError, build_load_generator
from bench.members import ControllerCluster

_SCHEDULING_PASS_SCRIPT = "from bench import measures; print(*measures.scheduling_passes(3))"


@dataclass(frozen=True)
class RegressionSizes:
    """The number of rounds, and the size of each workload in a round."""

    rounds: int = 7
    starts: int = 5
    short_jobs: int = 200
    pings: int = 8_000
    single_client_jobs: int = 500
    jobs: int = 10_000
    listings: int = 5
    commits: int = 1_500
    many_jobs: int = 100_000
    memory: measures.WorkloadSizes = measures.FULL
    """Even a quick run needs the full queue to measure the memory per job."""


FULL = RegressionSizes()
QUICK = RegressionSizes(
    rounds=5,
    starts=2,
    short_jobs=50,
    pings=2_000,
    single_client_jobs=150,
    jobs=2_000,
    listings=3,
    commits=300,
    many_jobs=10_000,
)


class Sample(NamedTuple):
    """One measured value from one round."""

    label: str
    unit: str
    value: float


class BenchContext(NamedTuple):
    """The inputs of a benchmark: a checkout, the load generator, an empty on-disk directory, sizes and rows."""

    checkout: Checkout
    load_program: Path
    directory: Path
    sizes: RegressionSizes
    selected: Collection[str]


def one_controller(context: BenchContext) -> Iterator[Sample]:
    """Measure job starts, pings, submissions and listings on one controller with its node.

    Measurements that need an idle cluster come first, because the held jobs stay in the queue.
    """
    sizes, selected = context.sizes, context.selected
    with FlurmCluster(context.directory, context.load_program, context.checkout) as cluster:
        if "start" in selected:
            latencies_ms = [measures.start_latency(cluster).running_ms for _ in range(sizes.starts)]
            yield Sample("idle cluster, sbatch to running", "ms", statistics.median(latencies_ms))
        if "short" in selected:
            duration_s = measures.time_short_jobs(cluster, sizes.short_jobs)
            yield Sample(f"{sizes.short_jobs} x true on a 2-CPU node", "s", duration_s)
        else:  # As in a complete run, the controller has run and listed jobs before the remaining measurements.
            measures.time_short_jobs(cluster, measures.SUBMIT_THREADS)
        if "ping" in selected:
            yield Sample(f"ping, {measures.PING_THREADS} clients", "/s", measures.ping_rate(cluster, sizes.pings))
        if "submit" in selected or "list" in selected:
            single_rate = measures.submission_rate(cluster, sizes.single_client_jobs, 1)
            rate = measures.submission_rate(cluster, sizes.jobs, measures.SUBMIT_THREADS)
        if "submit" in selected:
            yield Sample("submit, held jobs, 1 client", "/s", single_rate)
            yield Sample(f"submit, held jobs, {measures.SUBMIT_THREADS} clients", "/s", rate)
        if "list" in selected:
            yield from _list_jobs(cluster, sizes)


def _list_jobs(cluster: FlurmCluster, sizes: RegressionSizes) -> Iterator[Sample]:
    """Measure the first listing of the queue, and then repeated ones."""
    label, before_ms = f"list {sizes.jobs:,} jobs", cluster.cpu_ms()
    yield Sample(f"{label}, first time", "ms", measures.time_listing_ms(cluster, sizes.jobs))
    yield Sample(f"{label}, first time, controller CPU", "ms", cluster.cpu_ms() - before_ms)
    repeated_ms = [measures.time_listing_ms(cluster, sizes.jobs) for _ in range(sizes.listings)]
    yield Sample(f"{label}, repeated", "ms", statistics.median(repeated_ms))


def memory(context: BenchContext) -> Iterator[Sample]:
    """Measure the memory per pending job, after the controller has opened its database and warmed up."""
    sizes = context.sizes.memory
    with FlurmCluster(context.directory, context.load_program, context.checkout) as cluster:
        measures.warm_up([cluster], sizes.warmup_jobs)
        queued = measures.fill_queues([cluster], sizes.jobs, sizes.repeats)[cluster.name]
        yield Sample(f"memory per pending job, after {sizes.warmup_jobs:,} jobs", "KiB", queued.kib_per_job)


def scheduling_pass(context: BenchContext) -> Iterator[Sample]:
    """Measure a scheduling pass over a full queue, in a separate process."""
    median_ms = statistics.median(map(float, context.checkout.run_python(_SCHEDULING_PASS_SCRIPT).split()))
    yield Sample(f"scheduling pass, {sched_pass.PENDING:,} pending x {sched_pass.NODES:,} nodes", "ms", median_ms)


def three_controllers(context: BenchContext) -> Iterator[Sample]:
    """Measure the rate of submissions, each one a Raft commit, to the leader of three controllers."""
    with ControllerCluster(context.directory, context.load_program, 3, checkout=context.checkout) as cluster:
        result = cluster.run_load_on(
            cluster.wait_for_leader(), "submit", context.sizes.commits, measures.SUBMIT_THREADS
        )
        yield Sample(f"submit to three controllers, {measures.SUBMIT_THREADS} clients", "/s", result.per_second)


def many_jobs(context: BenchContext) -> Iterator[Sample]:
    """Measure the startup time of a controller that recovers a long queue."""
    with ControllerCluster(
        context.directory, context.load_program, 1, initial_jobs=context.sizes.many_jobs, checkout=context.checkout
    ) as cluster:
        yield Sample(f"startup to first reply, {context.sizes.many_jobs:,} jobs", "s", cluster.startup_s)


BENCHMARKS = {
    **dict.fromkeys(("start", "short", "ping", "submit", "list"), one_controller),
    "memory": memory,
    "scheduling": scheduling_pass,
    "replication": three_controllers,
    "startup": many_jobs,
}
"""The function that measures each group of rows, by the group's name in `--select`."""


def measure(
    baseline_dir: Path,
    sizes: RegressionSizes,
    directory: Path,
    progress: Callable[[str], None],
    selected: Collection[str],
) -> RegressionReport:
    """Run the selected benchmarks on this checkout and on the baseline, round by round.

    A benchmark that fails is recorded and skipped in later rounds. Raises `BenchError` if the setup fails.
    """
    if not (baseline_dir / "flurm").is_dir():
        raise BenchError(f"expected a checkout of FLURM, found none in {baseline_dir}")
    baseline, load_program, benchmarks = (
        Checkout(baseline_dir.resolve()),
        build_load_generator(directory),
        list(dict.fromkeys(BENCHMARKS[name] for name in selected)),
    )
    results = RegressionReport(describe_host())
    for round_index in range(sizes.rounds):
        results.syncs_per_second.append(measures.disk_syncs_per_second(directory))
        for benchmark in tuple(benchmarks):
            progress(f"round {round_index + 1} of {sizes.rounds}: {benchmark.__name__.replace('_', ' ')}")
            try:
                for checkout in (THIS_CHECKOUT, baseline) if round_index % 2 else (baseline, THIS_CHECKOUT):
                    with TemporaryDirectory(dir=directory) as work_dir:
                        for sample in benchmark(BenchContext(checkout, load_program, Path(work_dir), sizes, selected)):
                            results.add(*sample, is_new=checkout is THIS_CHECKOUT)
            except BenchError as error:
                progress(str(error))
                results.failures.append(str(error))
                benchmarks.remove(benchmark)
    return results
