"""The numeric results of one run of one side, and their JSON file."""

import math
import statistics
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from bench.site_load.processes import Outcome

FILE_NAME = "results.json"


class Measurement(msgspec.Struct, frozen=True, omit_defaults=True):
    """One figure. If `error` is set, a timeout or failure affected the value."""

    value: float
    unit: str = ""
    samples: int = 0
    error: str = ""


class RunResults(msgspec.Struct):
    """The results of one side in one stage of one run.

    The keys of `rows` have the form "phase: label". `unfinished` gives the reason for each phase that has not
    completed. It starts with all phases, so that the file is also correct if the driver is killed.
    """

    side: str
    settings: str
    unfinished: dict[str, str] = {}
    rows: dict[str, Measurement] = {}
    stage: str = "site"

    def errors(self) -> dict[str, str]:
        """Return the errors by phase or row."""
        return self.unfinished | {key: row.error for key, row in self.rows.items() if row.error}

    def save(self, directory: Path) -> None:
        """Replace the results file in `directory` atomically."""
        temporary = directory / f"{FILE_NAME}.new"
        temporary.write_bytes(msgspec.json.format(msgspec.json.encode(self)))
        temporary.replace(directory / FILE_NAME)


def load_results(directories: Iterable[Path]) -> list[RunResults]:
    """Load the results in output directories, or in the directories of single runs or sides."""
    files = set()
    for directory in directories:
        found = {file.resolve() for depth in range(3) for file in directory.glob("*/" * depth + FILE_NAME)}
        if not found:
            raise FileNotFoundError(f"no {FILE_NAME} in {directory}")
        files |= found
    return [msgspec.json.decode(file.read_bytes(), type=RunResults) for file in sorted(files)]


def percentiles(outcomes: Sequence[Outcome]) -> dict[str, Measurement]:
    """Return the median and the nearest-rank 99th percentile. A failed operation counts with the time that it took."""
    times_ms = sorted(outcome.seconds * 1000 for outcome in outcomes)
    errors = [outcome.error for outcome in outcomes if outcome.error]
    error = f"{len(errors)} of {len(outcomes)} failed: {errors[0]}" if errors else ""
    values = {"p50": statistics.median(times_ms), "p99": times_ms[math.ceil(len(times_ms) * 0.99) - 1]}
    return {name: Measurement(value, "ms", len(outcomes), error) for name, value in values.items()}
