"""Job step benchmarks, which time shell commands that run Debian's srun in a cluster's sandbox."""

import shlex
import statistics
from collections.abc import Callable
from typing import NamedTuple

from bench.clusters import BenchCluster
from bench.load import BenchError
from bench.measures import WorkloadSizes

_WAIT_FOR_IDLE = 'while [ -n "$(squeue -h)" ]; do sleep 0.05; done'


class StepBenchmark(NamedTuple):
    """A job step benchmark: its report label, its unit and the function that measures it."""

    label: str
    unit: str
    measure: Callable[[BenchCluster], float]


def build_benchmarks(sizes: WorkloadSizes) -> list[StepBenchmark]:
    """Return the benchmarks for srun latency, concurrent steps and output throughput."""
    concurrent = f"for s in $(seq {sizes.steps}); do srun -Q -n1 --exact true & all+=($!); done"
    concurrent += "; for p in ${all[@]}; do wait $p; done"
    large_output = f"[ $(srun -n1 head -c {sizes.output_mb}MB /dev/zero | wc -c) = {sizes.output_mb}000000 ]"
    return [
        StepBenchmark(
            "srun true, in an allocation",
            "ms",
            lambda cluster: 1e3 * _time_command_s(cluster, "srun -n1 true", sizes.starts),
        ),
        StepBenchmark(
            "srun true, with a new allocation",
            "ms",
            lambda cluster: 1e3 * _time_command_s(cluster, "srun true", sizes.starts, standalone=True),
        ),
        StepBenchmark(
            f"{sizes.steps} concurrent steps in a job of 2 CPUs",
            "s",
            lambda cluster: _time_command_s(cluster, concurrent),
        ),
        StepBenchmark(
            "output through srun", "MB/s", lambda cluster: sizes.output_mb / _time_command_s(cluster, large_output)
        ),
    ]


def _time_command_s(cluster: BenchCluster, command: str, repeats: int = 1, *, standalone: bool = False) -> float:
    """Return the median run time of a shell command in seconds, or raise `BenchError`.

    All runs share one allocation. With `standalone`, each starts on the idle cluster without an allocation.
    """
    timed = f"{_WAIT_FOR_IDLE if standalone else ':'}; begun=$EPOCHREALTIME; {command}; echo $begun $EPOCHREALTIME"
    script = shlex.quote(f"set -e; for i in $(seq {repeats}); do {timed}; done")
    result = cluster.run(f"{_WAIT_FOR_IDLE}; {'' if standalone else 'salloc -Q -n2'} bash -c {script}", timeout_s=600)
    if result.exit:
        raise BenchError(f"{cluster.name}: {command}: {result.stderr}\n{cluster.log_tail()}")
    return statistics.median(float(end) - float(begin) for begin, end in map(str.split, result.stdout.splitlines()))
