"""Execution of commands and Python code from a given FLURM source checkout.

The checkout comes first on the module path, so it overrides any installed FLURM. It runs in its own `.venv` if it has
one, and otherwise with the benchmark's interpreter.
"""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from bench.load import BenchError


@dataclass(frozen=True)
class Checkout:
    """A FLURM source checkout whose code a benchmark runs.

    Its directory has the packages `flurm`, `protocol`, `actors`, `supervisors` and `bench`.
    """

    directory: Path

    @property
    def python_argv(self) -> list[str]:
        """The command prefix that runs Python with this checkout's packages."""
        venv_python = self.directory / ".venv" / "bin" / "python"
        return [
            "env",
            f"PYTHONPATH={self.directory}",
            str(venv_python if venv_python.exists() else sys.executable),
            "-P",
        ]

    @property
    def flurm_argv(self) -> list[str]:
        """The command prefix that runs this checkout's `flurm` command."""
        return [*self.python_argv, "-m", "flurm.cli.main"]

    def run_python(self, code: str, *arguments: str) -> str:
        """Run Python code with this checkout's packages and return its output, or raise `BenchError`."""
        result = subprocess.run(
            [*self.python_argv, "-c", code, *arguments], capture_output=True, text=True, check=False
        )
        if result.returncode:
            raise BenchError(f"{self.directory}: {result.stderr.strip()}")
        return result.stdout


THIS_CHECKOUT = Checkout(Path(__file__).parents[1])
