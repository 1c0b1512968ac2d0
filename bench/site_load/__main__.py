"""The entry point of the site benchmark. Progress goes to standard error, and the report to standard output."""

import itertools
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench.site_load.isolation import missing_requirements, run_isolated
from bench.site_load.options import Options, parse_options
from bench.site_load.report import format_report
from bench.site_load.results import RunResults, load_results
from bench.site_load.runner import plan_phases


def measure(options: Options) -> list[RunResults]:
    """Run the sides alternately, each time in a new directory runN/SIDE-STAGE, and return their results."""
    if missing := missing_requirements(options.sides):
        sys.exit(f"site_load: needs {', '.join(missing)}; `make slurm` installs the programs")
    with tempfile.TemporaryDirectory(dir="/var/tmp", prefix="site-load.") as scratch:
        Path(scratch).chmod(0o755)  # The site's users run their batch scripts from the spool directory.
        output = options.output or Path(scratch)
        for number, stage, side in itertools.product(range(1, options.runs + 1), options.stages, options.sides):
            (directory := output / f"run{number}" / f"{side}-{stage}").mkdir(parents=True)
            unfinished = dict.fromkeys(plan_phases(side, stage, options), "not finished")
            RunResults(side, options.describe(), unfinished, stage=stage).save(directory)
            run_isolated(side, directory, options)
        return load_results([output])


def main(argv: Sequence[str]) -> int:
    """Print the report. Return 1 if anything failed or timed out; a missed target is not a failure."""
    options = parse_options(argv)
    try:
        runs = load_results(options.report) if options.report else measure(options)
    except OSError as error:
        sys.exit(f"site_load: {error}")
    print(format_report(runs))
    return int(any(run.errors() for run in runs))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
