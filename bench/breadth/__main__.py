"""Time every user-facing operation through each of its interfaces. Run as root: python -m bench.breadth

Each operation runs with a small input and with one a thousand times larger, and the worst ratios come first. The
laptop is 20 ms away. The operations that have a speed target follow, beside their references. With a --scale above 1,
the usual large input is compared with one that much larger, and the targets are left out.

The exit status is 1 if an operation fails or grows faster than its output needs.
"""

import argparse
import functools
import os
import random
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from bench import load
from bench.breadth import commands, programs, report, targets
from bench.breadth.idle import measure_idle
from bench.breadth.lab import Lab
from bench.breadth.meter import Cost, CpuCounter, Variables
from bench.breadth.operation import LARGE, Case, Interface, Size, Sizes, draw_sizes
from bench.checkout import THIS_CHECKOUT
from bench.load import BenchError

WITH_ALL_NODES = [*commands.QUERIES, *programs.QUERIES, *commands.CHANGES, *programs.CHANGES]
"""Queries come first, so that the jobs of other operations do not add to their small input."""
FROM_COPIES = [*commands.FROM_COPIES, *programs.FROM_COPIES]
CASES = WITH_ALL_NODES + FROM_COPIES
_STARTED_S = time.monotonic()


def print_progress(text: str) -> None:
    """Print a line to standard error, with the time since the start."""
    print(f"[{time.monotonic() - _STARTED_S:4.0f} s] {text}", file=sys.stderr, flush=True)


def select_cases(pattern: str) -> list[Case]:
    """Return the cases whose names match, and the references of their ratios."""
    matching = [case for case in CASES if re.search(pattern, case.name)]
    references = {report.REFERENCES[case.operation.grows] for case in matching}
    return [case for case in CASES if case in matching or case.name in references]


def measure_cases(lab: Lab, cases: list[Case], stages: tuple[Sizes, Sizes]) -> tuple[list[report.Result], list[str]]:
    """Run the cases at both sizes. Return the results, and a message for each case that failed."""
    costs: dict[Case, list[Cost]] = {case: [] for case in cases}
    failures: dict[Case, str] = {}

    def measure(table: list[Case], variables: Variables) -> None:
        for case in table:
            if case in costs and case not in failures:
                try:
                    costs[case].append(cost := lab.measure(case, variables, next(iter(costs[case]), None)))
                    print_progress(f"{cost.cpu_ms:7.0f} ms  {case.name}")
                except BenchError as error:
                    failures[case] = f"FAILED {case.name}\n  {error}"
                    print_progress(failures[case])

    lab.open_for_work()
    inputs = []
    for sizes in stages:
        print_progress(f"preparing {describe(sizes)}")
        inputs.append(lab.grow(sizes, cases))
        measure(WITH_ALL_NODES, inputs[-1])
    if set(FROM_COPIES) & set(cases):
        lab.power_off_first_node()
        for variables in inputs:
            measure(FROM_COPIES, variables)
    return [report.Result(case, *costs[case]) for case in cases if case not in failures], list(failures.values())


def describe(sizes: Sizes) -> str:
    """Return the sizes in words."""
    return ", ".join(f"{sizes[size]:,} {size.unit}" for size in Size)


def run_breadth(
    start_lab: Callable[[], AbstractContextManager[Lab]], cases: list[Case], seed: int, scale: float
) -> bool:
    """Print the table of the cases, and return whether all of them succeed and grow no faster than needed."""
    stages = (draw_sizes(seed, LARGE if scale > 1 else 1), draw_sizes(seed, LARGE * scale))
    with start_lab() as lab, lab.move_laptop_away():
        if scale > 1:  # The arrays that the operations submit and cancel would exceed one user's share.
            lab.script(f"flurm config set max_job_count={round(100_000 * scale)}", interface=Interface.ADMIN)
        results, failures = measure_cases(lab, cases, stages)
    print(f"smaller: {describe(stages[0])}\nlarger: {describe(stages[1])}\n")
    print(report.format_results(results, *stages), *failures, "", sep="\n", flush=True)
    return not failures and not any(report.find_excess_growth(result, *stages) for result in results)


def run(arguments: argparse.Namespace, cases: list[Case], groups: list[str], directory: Path) -> bool:
    """Print both tables, and return whether every operation succeeds and grows no faster than needed."""
    seed, scale, load_program = arguments.seed, arguments.scale, load.build_load_generator(directory)
    counter = CpuCounter()
    start_lab = functools.partial(Lab.start, counter, directory, load_program, arguments.checkout.resolve())
    print(f"seed {seed}, scale {scale:g}, {os.cpu_count()} CPUs, load average {os.getloadavg()[0]:.1f}", flush=True)
    has_passed = not cases or run_breadth(start_lab, cases, seed, scale)
    rows = []
    if "idle" in groups:
        print_progress("targets: idle")
        rows += targets.list_idle_rows(measure_idle(directory, arguments.checkout.resolve(), scale))
    if groups := [group for group in groups if group != "idle"]:
        print_progress("targets: Slurm")
        slurm_ms = targets.measure_slurm(groups, counter, directory / "slurm", load_program, scale)
        with start_lab() as lab:
            measurements = targets.Targets(lab, slurm_ms, seed, scale)
            for group in groups:
                print_progress(f"targets: {group}")
                try:
                    for row in getattr(measurements, group)():
                        rows.append(row)
                        print_progress(f"{row.own_ms:7.0f}     {row.name}; {row.reference}: {row.reference_ms:.0f}")
                except BenchError as error:
                    print(f"FAILED targets: {group}\n  {error}", flush=True)
                    has_passed = False
    if rows:
        print(targets.format_rows(rows))
    print_progress("finished")
    return has_passed


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.breadth", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scale", type=float, default=1.0, help="multiply the large input, as by 10 or by 0.01")
    parser.add_argument(
        "--only",
        metavar="PATTERN",
        default="",
        help=f"a regular expression, such as '^laptop.*cp' or 'targets: ({'|'.join(targets.GROUPS)})'",
    )
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="repeat the sizes of a run")
    parser.add_argument("--checkout", type=Path, default=THIS_CHECKOUT.directory, help="measure the FLURM in its .venv")
    parser.add_argument("--directory", default="/var/tmp", help="a directory on a real disk")
    arguments = parser.parse_args(argv)
    cases = select_cases(arguments.only)
    groups = [name for name in targets.GROUPS if arguments.scale <= 1 and re.search(arguments.only, f"targets: {name}")]
    if not cases and not groups:
        parser.error(f"no operation matches {arguments.only!r}")
    if missing := load.missing_requirements() + ["root"] * bool(os.geteuid()):
        parser.error(f"the benchmark needs {', '.join(missing)}; run `make bench` as root")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        try:
            return 0 if run(arguments, cases, groups, Path(directory)) else 1
        except BenchError as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Clean up the clusters and their directories.
    sys.exit(main())
