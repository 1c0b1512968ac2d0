"""What steps cost, through Debian's srun: each row is a shell command that is timed inside the side's machine."""

from __future__ import annotations

import shlex
import statistics
from collections.abc import Callable
from typing import NamedTuple

from bench.load import BenchError
from bench.measures import Sizes
from bench.sides import Side

_IDLE = 'while [ -n "$(squeue -h)" ]; do sleep 0.05; done'


class Measure(NamedTuple):
    """A row."""

    what: str
    unit: str
    take: Callable[[Side], float]


def measures_of(sizes: Sizes) -> list[Measure]:
    """The rows of steps."""
    many = f"for s in $(seq {sizes.steps}); do srun -Q -n1 --exact true & all+=($!); done"
    many += "; for p in ${all[@]}; do wait $p; done"
    loud = f"[ $(srun -n1 head -c {sizes.output_mb}MB /dev/zero | wc -c) = {sizes.output_mb}000000 ]"
    return [
        Measure("srun true, in an allocation", "ms", lambda side: 1e3 * _seconds(side, "srun -n1 true", sizes.starts)),
        Measure(
            "srun true, with a new allocation",
            "ms",
            lambda side: 1e3 * _seconds(side, "srun true", sizes.starts, alone=True),
        ),
        Measure(f"{sizes.steps} concurrent steps in a job of 2 CPUs", "s", lambda side: _seconds(side, many)),
        Measure("output through srun", "MB/s", lambda side: sizes.output_mb / _seconds(side, loud)),
    ]


def _seconds(side: Side, command: str, times: int = 1, *, alone: bool = False) -> float:
    """The median of so many runs: in one allocation, or each `alone` on the idle cluster. Raises BenchError."""
    once = f"{_IDLE if alone else ':'}; begun=$EPOCHREALTIME; {command}; echo $begun $EPOCHREALTIME"
    script = shlex.quote(f"set -e; for i in $(seq {times}); do {once}; done")
    done = side.run(f"{_IDLE}; {'' if alone else 'salloc -Q -n2'} bash -c {script}", timeout_s=600)
    if done.exit:
        raise BenchError(f"{side.name}: {command}: {done.stderr}\n{side.log_tail()}")
    return statistics.median(float(end) - float(begin) for begin, end in map(str.split, done.stdout.splitlines()))
