"""The load generator: compilation of `load.c` against libslurm, and parsing of its output."""

import json
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

SOURCE = Path(__file__).with_name("load.c")
HEADER = Path("/usr/include/slurm/slurm.h")


class BenchError(Exception):
    """A measurement failed. The message gives the cause."""


@dataclass(frozen=True)
class LoadResult:
    """The statistics of one run of the load generator.

    `records` is the number of records in the last listing, and `last_end_s` is the time until all jobs had ended. The
    field names are the keys of the generator's JSON output.
    """

    verb: str
    count: int
    threads: int
    errors: int
    records: int
    seconds: float
    last_end_s: float
    first_ms: float
    p50_ms: float
    p99_ms: float

    @property
    def per_second(self) -> float:
        """Requests per second over the whole run."""
        return self.count / self.seconds


def missing_requirements() -> list[str]:
    """Return the programs and headers that the benchmark needs but this host lacks."""
    programs = ("cc", "munged", "slurmctld", "slurmd", "sbatch", "unshare", "nsenter", "ip")
    missing = [name for name in programs if shutil.which(name, path="/usr/sbin:/usr/bin:/sbin:/bin") is None]
    return missing + ([] if HEADER.exists() else [str(HEADER)])


def build_load_generator(directory: Path) -> Path:
    """Compile the libslurm client `load.c` into `directory` and return its path, or raise BenchError."""
    program = directory / "load"
    command = ["cc", "-O2", "-o", str(program), str(SOURCE), "-lslurm", "-lpthread"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise BenchError(f"cannot compile {SOURCE.name}: {result.stderr.strip()}")
    return program


def parse_load_result(stdout: str, stderr: str) -> LoadResult:
    """Parse the JSON output of the benchmarks' load generator.

    Raises `BenchError` if the output is malformed or any request failed, which makes the result meaningless.
    """
    try:
        result = LoadResult(**json.loads(stdout))
    except (ValueError, TypeError) as error:
        raise BenchError(f"unexpected output from the load generator: {stdout!r}: {stderr.strip()}") from error
    if result.errors:
        raise BenchError(f"{result.errors} of {result.count} {result.verb} requests failed: {stderr.strip()}")
    return result
