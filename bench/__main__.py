"""Compare the performance of FLURM and Debian's slurmctld. Run: python -m bench [--quick] [--json FILE]

Or, for the costs behind a figure, FLURM alone under one kind of load and a sampling profiler:
python -m bench --profile submit|ping|jobs|short
Or one controller and three, and one that has many jobs: python -m bench --members
Or this checkout beside another one, which tells what has become slower: python -m bench --against DIR
Or what messages cost to pack and to unpack, which needs none of the following: python -m bench --wire

Needs root (the clusters live in namespaces of their own), Slurm's and MUNGE's daemons, libslurm and a C compiler.
Exit status: 1 when something could not be measured or, beside another checkout, is slower; 2 for wrong usage; else 0.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from bench import against, load, members, profile, report, wire
from bench.compare import compare
from bench.differences import Differences
from bench.measures import FULL, QUICK
from bench.sides import Flurm, Side, Slurm

KINDS: dict[str, list[type[Side]]] = {"both": [Slurm, Flurm], "slurmctld": [Slurm], "flurm": [Flurm]}


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark or the profile; returns the exit status."""
    arguments = _parser().parse_args(argv)
    if arguments.wire:
        return _wire(arguments)
    lacking = load.missing() + ([] if os.geteuid() == 0 else ["root"])
    if lacking:
        print(f"bench: needs {', '.join(lacking)}; run `make slurm` and the benchmark as root", file=sys.stderr)
        return 1
    # Below the state directories' own disk: a temporary directory may lie in memory.
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        try:
            return _run(arguments, Path(directory))
        except load.BenchError as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1


def _wire(arguments: argparse.Namespace) -> int:
    rows = wire.measure(_progress(), **({"repeats": 3, "jobs": 500} if arguments.quick else {}))
    text = json.dumps(report.rows_data(rows, wire.REAL), indent=2)
    print(text if arguments.json == "-" else wire.table(rows))
    if arguments.json not in (None, "-"):
        Path(arguments.json).write_text(text + "\n")
    return 0


def _progress() -> Callable[[str], None]:
    begun_s = time.monotonic()

    def progress(text: str) -> None:
        print(f"[{time.monotonic() - begun_s:5.0f} s] {text}", file=sys.stderr, flush=True)

    return progress


def _run(arguments: argparse.Namespace, directory: Path) -> int:
    progress = _progress()
    if arguments.profile:
        shown = {"rows": arguments.rows, "raw": arguments.raw, "process": arguments.process}
        print(profile.profile(arguments.profile, directory, progress, **shown))
        return 0
    if arguments.members:
        print(members.measure(directory, load.build(directory), arguments.quick, progress))
        return 0
    if arguments.against:
        sizes = against.QUICK if arguments.quick else against.FULL
        rounds = arguments.rounds or sizes.rounds
        found = against.measure(arguments.against, replace(sizes, rounds=rounds), directory, progress)
        _tell(found, arguments.json)
        return 0 if found.holds else 1
    seen = compare(
        KINDS[arguments.only], QUICK if arguments.quick else FULL, directory, progress, stock=arguments.stock
    )
    _tell(seen, arguments.json)
    return 1 if seen.failures else 0


def _tell(seen: report.Report | Differences, file: str | None) -> None:
    if file != "-":
        print(seen.table())
    if file == "-":
        print(seen.json())
    elif file:
        Path(file).write_text(seen.json() + "\n")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__.split("\n")[0].split(". Run")[0])
    parser.add_argument("--quick", action="store_true", help="run a short smoke test without checking budgets")
    parser.add_argument(
        "--json", metavar="FILE", help="also write the report as JSON to FILE; - prints JSON instead of the table"
    )
    parser.add_argument("--only", choices=KINDS, default="both", help="measure only FLURM or only slurmctld")
    parser.add_argument("--stock", action="store_true", help="also measure slurmctld with default scheduler settings")
    parser.add_argument(
        "--directory",
        default="/var/tmp",
        help="directory for the state of the benchmark clusters (default: %(default)s)",
    )
    parser.add_argument("--wire", action="store_true", help="measure only the CPU time to encode and decode messages")
    parser.add_argument(
        "--members", action="store_true", help="compare a single FLURM controller with a cluster of three"
    )
    parser.add_argument(
        "--against",
        metavar="DIR",
        type=Path,
        help="check for performance regressions against the FLURM checkout in DIR",
    )
    parser.add_argument(
        "--rounds", type=int, help="number of measurement rounds for --against (default: 7, or 5 with --quick)"
    )
    parser.add_argument("--profile", choices=profile.LOADS, help="profile FLURM under the given workload")
    parser.add_argument(
        "--rows", type=int, default=15, help="number of rows in each profile table (default: %(default)s)"
    )
    parser.add_argument(
        "--process", type=int, default=0, help="process to profile: 0 is the controller, 1 its node daemon, and so on"
    )
    parser.add_argument("--raw", metavar="FILE", help="save the sampled stacks to FILE for flame graph tools")
    return parser


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that clusters and directories are cleaned up
    sys.exit(main())
