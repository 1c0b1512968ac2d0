"""Compare the performance of FLURM and Debian's slurmctld. Run: python -m bench [--quick] [--json FILE]

Other modes:

- `--profile submit|ping|jobs|short`: run FLURM alone under one workload with a sampling profiler.
- `--members`: compare one controller with three, and measure a controller with many jobs.
- `--against DIR`: compare this checkout with another one to find regressions. `--select` chooses the rows.
- `--wire`: measure message encoding and decoding.

Every mode except `--wire` needs root (the clusters run in private namespaces), the Slurm and MUNGE daemons, libslurm
and a C compiler.

The exit status is 1 if a measurement fails or `--against` finds a regression, 2 for invalid usage, and otherwise 0.
"""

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

from bench import load, members, profile, regression, report, wire
from bench.clusters import BenchCluster, FlurmCluster, SlurmCluster
from bench.compare import run_comparison
from bench.differences import RegressionReport
from bench.measures import FULL, QUICK

CLUSTER_TYPES: dict[str, list[type[BenchCluster]]] = {
    "both": [SlurmCluster, FlurmCluster],
    "slurmctld": [SlurmCluster],
    "flurm": [FlurmCluster],
}


def main(argv: list[str] | None = None) -> int:
    """Run the selected benchmark or profile, and return the exit status."""
    parser = _build_parser()
    arguments = parser.parse_args(argv)
    if arguments.select and not arguments.against:
        parser.error("--select requires --against")
    if arguments.wire:
        return _run_wire_benchmark(arguments)
    missing = load.missing_requirements() + ([] if os.geteuid() == 0 else ["root"])
    if missing:
        print(f"bench: needs {', '.join(missing)}; run `make slurm` and the benchmark as root", file=sys.stderr)
        return 1
    # Keep the state on a real disk, because the default temporary directory may be in memory.
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        try:
            return _run_cluster_benchmark(arguments, Path(directory))
        except load.BenchError as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1


def _run_wire_benchmark(arguments: argparse.Namespace) -> int:
    """Time the encoding and decoding of Slurm messages, output a table or JSON, and return 0."""
    rows = wire.measure(_make_progress_printer(), **({"repeats": 3, "jobs": 500} if arguments.quick else {}))
    text = json.dumps(report.rows_to_dicts(rows, wire.BASELINE_LABEL), indent=2)
    print(text if arguments.json == "-" else wire.format_table(rows))
    if arguments.json not in (None, "-"):
        Path(arguments.json).write_text(text + "\n")
    return 0


def _make_progress_printer() -> Callable[[str], None]:
    """Return a function that prints a message to stderr with the seconds elapsed since this call."""
    start_s = time.monotonic()

    def print_progress(text: str) -> None:
        """Print a message to stderr, prefixed with the elapsed seconds."""
        print(f"[{time.monotonic() - start_s:5.0f} s] {text}", file=sys.stderr, flush=True)

    return print_progress


def _run_cluster_benchmark(arguments: argparse.Namespace, directory: Path) -> int:
    """Run the selected mode that needs live clusters, and return the exit status."""
    progress = _make_progress_printer()
    if arguments.profile:
        profile_options = {"rows": arguments.rows, "raw": arguments.raw, "process": arguments.process}
        print(profile.profile_workload(arguments.profile, directory, progress, **profile_options))
        return 0
    if arguments.members:
        print(members.measure(directory, load.build_load_generator(directory), arguments.quick, progress))
        return 0
    if arguments.against:
        sizes = regression.QUICK if arguments.quick else regression.FULL
        rounds, selected = arguments.rounds or sizes.rounds, arguments.select or regression.BENCHMARKS
        changes = regression.measure(arguments.against, replace(sizes, rounds=rounds), directory, progress, selected)
        _output_report(changes, arguments.json)
        return 0 if changes.passed else 1
    results = run_comparison(
        CLUSTER_TYPES[arguments.only], QUICK if arguments.quick else FULL, directory, progress, stock=arguments.stock
    )
    _output_report(results, arguments.json)
    return 1 if results.failures else 0


def _output_report(results: report.BenchReport | RegressionReport, json_path: str | None) -> None:
    """Print the report as a table, and write JSON to `json_path` if given. "-" prints only the JSON."""
    if json_path != "-":
        print(results.format_table())
    if json_path == "-":
        print(results.to_json())
    elif json_path:
        Path(json_path).write_text(results.to_json() + "\n")


def _build_parser() -> argparse.ArgumentParser:
    """Build the command-line parser of `python -m bench`."""
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__.split("\n")[0].split(". Run")[0])
    parser.add_argument("--quick", action="store_true", help="run a short smoke test without checking budgets")
    parser.add_argument(
        "--json", metavar="FILE", help="also write the report as JSON to FILE; - prints JSON instead of the table"
    )
    parser.add_argument("--only", choices=CLUSTER_TYPES, default="both", help="measure only FLURM or only slurmctld")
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
    parser.add_argument(
        "--select", nargs="+", choices=regression.BENCHMARKS, help="measure only these rows with --against"
    )
    parser.add_argument("--profile", choices=profile.WORKLOADS, help="profile FLURM under the given workload")
    parser.add_argument(
        "--rows", type=int, default=15, help="number of rows in each profile table (default: %(default)s)"
    )
    parser.add_argument(
        "--process", type=int, default=0, help="process to profile: 0 is the controller, 1 its node daemon, and so on"
    )
    parser.add_argument("--raw", metavar="FILE", help="save the sampled stacks to FILE for flame graph tools")
    return parser


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Clean up clusters and directories on SIGTERM.
    sys.exit(main())
