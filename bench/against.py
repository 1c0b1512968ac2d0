"""This checkout beside another one: is anything slower than it was? Run: python -m bench --against DIR

Every figure that concerns FLURM by itself is taken of both, in turns: a round has new clusters of the one and then of
the other, who goes first changes from round to round, and each runs its own code. A kind of measurement below drives
one checkout once and yields its figures; bench/differences.py tells a difference from noise.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from bench import measures, sched_pass
from bench.checkout import HERE, Checkout
from bench.compare import host
from bench.differences import Differences
from bench.load import BenchError, build
from bench.members import Members
from bench.sides import Flurm

WARMING = measures.FULL.warming
_PASSES = "from bench import measures; print(*measures.scheduling_passes(3))"


@dataclass(frozen=True)
class Sizes:
    """How many rounds, and how much of everything in each."""

    rounds: int = 7
    starts: int = 5
    short_jobs: int = 200
    pings: int = 8_000
    alone: int = 500
    jobs: int = 10_000
    listings: int = 5
    commits: int = 1_500
    many_jobs: int = 100_000


FULL = Sizes()
QUICK = Sizes(
    rounds=5, starts=2, short_jobs=50, pings=2_000, alone=150, jobs=2_000, listings=3, commits=300, many_jobs=10_000
)


class Figure(NamedTuple):
    """One figure of one round."""

    what: str
    unit: str
    value: float


class Given(NamedTuple):
    """What a measurement is made with: the code, the generator of load, an empty directory on the disk that counts."""

    code: Checkout
    load: Path
    directory: Path
    sizes: Sizes


def one_controller(given: Given) -> Iterator[Figure]:
    """A controller with its node: what needs it idle first, then the queue of held jobs that stays."""
    sizes = given.sizes
    with Flurm(given.directory, given.load, given.code) as side:
        started = [measures.start(side).running_ms for _ in range(sizes.starts)]
        yield Figure("idle cluster, sbatch to running", "ms", statistics.median(started))
        yield Figure(f"{sizes.short_jobs} x true on a 2-CPU node", "s", measures.short(side, sizes.short_jobs))
        yield Figure(f"ping, {measures.PING_THREADS} clients", "/s", measures.pings(side, sizes.pings))
        yield Figure("submit, held jobs, 1 client", "/s", side.load("submit", sizes.alone, 1).per_second)
        queued = measures.fill([side], sizes.jobs, 1)[side.name]
        yield Figure(f"submit, held jobs, {measures.SUBMIT_THREADS} clients", "/s", *queued.per_second)
        listed = [measures.listing(side, sizes.jobs) for _ in range(1 + sizes.listings)]
        yield Figure(f"list {sizes.jobs:,} jobs, first time", "ms", listed[0])
        yield Figure(f"list {sizes.jobs:,} jobs, repeated", "ms", statistics.median(listed[1:]))


def memory(given: Given) -> Iterator[Figure]:
    """What each further job costs a controller that has opened its database and filled its buffers."""
    with Flurm(given.directory, given.load, given.code) as side:
        measures.warm([side], WARMING)
        queued = measures.fill([side], measures.FULL.jobs, measures.FULL.repeats)[side.name]
        yield Figure(f"memory per pending job, after {WARMING:,} jobs", "KiB", queued.kib_per_job)


def scheduling_pass(given: Given) -> Iterator[Figure]:
    """A pass over a full queue, in a process of its own."""
    took_ms = statistics.median(map(float, given.code.says(_PASSES).split()))
    yield Figure(f"scheduling pass, {sched_pass.PENDING:,} pending x {sched_pass.NODES:,} nodes", "ms", took_ms)


def three_controllers(given: Given) -> Iterator[Figure]:
    """Submissions to the leader of three, each a commit; those to one controller are measured above."""
    with Members(given.directory, given.load, 3, code=given.code) as side:
        seen = side.load_on(side.leader(), "submit", given.sizes.commits, measures.SUBMIT_THREADS)
        yield Figure(f"submit to three controllers, {measures.SUBMIT_THREADS} clients", "/s", seen.per_second)


def many_jobs(given: Given) -> Iterator[Figure]:
    """A controller that comes back to a long queue."""
    with Members(given.directory, given.load, 1, begin_with_jobs=given.sizes.many_jobs, code=given.code) as side:
        yield Figure(f"startup to first reply, {given.sizes.many_jobs:,} jobs", "s", side.up_s)


KINDS = (one_controller, memory, scheduling_pass, three_controllers, many_jobs)


def measure(other: Path, sizes: Sizes, directory: Path, progress: Callable[[str], None]) -> Differences:
    """Take all figures of both, round by round. What fails is noted and not tried again. Raises BenchError."""
    if not (other / "flurm").is_dir():
        raise BenchError(f"expected a checkout of FLURM, found none in {other}")
    before, load, kinds = Checkout(other.resolve()), build(directory), list(KINDS)
    found = Differences(host())
    for number in range(sizes.rounds):
        found.syncs_per_second.append(measures.disk_syncs_per_second(directory))
        for kind in tuple(kinds):
            progress(f"round {number + 1} of {sizes.rounds}: {kind.__name__.replace('_', ' ')}")
            try:
                for code in (HERE, before) if number % 2 else (before, HERE):
                    with TemporaryDirectory(dir=directory) as place:
                        for figure in kind(Given(code, load, Path(place), sizes)):
                            found.add(*figure, now=code is HERE)
            except BenchError as error:
                progress(str(error))
                found.failures.append(str(error))
                kinds.remove(kind)
    return found
