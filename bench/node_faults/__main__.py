"""Play the same seeded jobs and node faults on FLURM and on Slurm, and print a table that compares them."""

import argparse
import asyncio
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from bench.load import BenchError
from bench.node_faults.driver import measure
from bench.node_faults.plan import make_plan
from bench.node_faults.scoring import format_report
from bench.node_faults.sides import SIDES
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import PATH

DEFAULT_SIDES = ("slurm-default", "slurm", "flurm")


def missing_requirement(sides: Sequence[str] = DEFAULT_SIDES) -> str | None:
    """Return why this host cannot run the named sides, or None if it can."""
    if not Path("/proc/self/ns/time").exists():
        return "needs Linux with time namespaces"
    if not all(shutil.which(name, path=PATH) for name in ("slurmctld", "slurmd")):
        return "needs slurmctld and slurmd, which `make slurm` installs"
    return next(filter(None, (skip_reason(SIDES[name].release) for name in sides)), None)


def main(argv: Sequence[str]) -> None:
    """Run the benchmark and print its report."""
    parser = argparse.ArgumentParser(prog="python -m bench.node_faults", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of the jobs and faults (default: 1)")
    parser.add_argument("--seconds", type=int, default=300, help="duration, from 60 to 3600 (default: 300)")
    parser.add_argument("--sides", nargs="+", choices=SIDES, default=DEFAULT_SIDES, help="default: all but slurm-26.05")
    parser.add_argument("--output", type=Path, metavar="DIR", help="keep the logs of daemons and jobs here")
    options = parser.parse_args(argv)
    if not 60 <= options.seconds <= 3600:
        parser.error("--seconds must be from 60 to 3600")
    if reason := missing_requirement(options.sides):
        sys.exit(f"node_faults: {reason}")
    plan = make_plan(options.seed, options.seconds)
    print(f"Seed {options.seed}, {plan.seconds} s. Node {plan.node_without_data} lacks the data file.")
    for fault in plan.faults:
        print(f"{fault.start_s:4.0f} to {fault.end_s:4.0f} s: {fault.kind} of {fault.node}", flush=True)
    try:
        results = asyncio.run(measure(plan, options.sides, options.output))
    except (BenchError, OSError) as error:
        sys.exit(f"node_faults: {error}")
    print(f"\n{format_report(results)}\n\nThe host's five-minute load average was {os.getloadavg()[1]:.1f}.")


if __name__ == "__main__":
    main(sys.argv[1:])
