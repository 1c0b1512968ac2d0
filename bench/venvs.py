"""Measure what a Python environment that is already on its node adds to a job's start. As root: python -m bench.venvs

The projects depend on NumPy and PyTorch, from the wheels that `make bench` downloads. Each runs in turns with and
without `--no-venv`. The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import tempfile
from pathlib import Path

from tests.support.hosts.network import Network
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.venvs import UV_BUILD, WHEELS, pyproject

MAX_DELAY_S = 0.3
BUILD_SYSTEMS = {
    "scripts": "",
    "uv_build": UV_BUILD,
    "hatchling": '[build-system]\nrequires = ["hatchling"]\nbuild-backend = "hatchling.build"\n',
}


def time_start_s(project: Project, options: str) -> float:
    """Return the time from the start of `flurm run` until the job's command runs."""
    begun, started = project.check(f"date +%s.%N; flurm run --sync -w node1 {options} date +%s.%N | tail -n 1").split()
    return float(started) - float(begun)


def measure(project: Project, name: str, runs: int) -> bool:
    """Print the results for one kind of project, and return whether they meet the target."""
    project.write("pyproject.toml", pyproject(WHEELS, "numpy", "torch", extra=BUILD_SYSTEMS[name]))
    project.write("src/model/__init__.py", "")
    project.check("uv lock -q")
    first_s = time_start_s(project, "")
    pairs = [(time_start_s(project, "--no-venv"), time_start_s(project, "")) for _ in range(runs)]
    edited = []
    for run in range(runs):
        project.write("train.py", f"print({run})")
        edited.append((time_start_s(project, "--no-venv"), time_start_s(project, "")))
    without_s, with_s = map(statistics.median, zip(*pairs, strict=True))
    print(
        f"{name}: first job {first_s:.1f} s; then {with_s:.2f} s, and {without_s:.2f} s without an environment: "
        f"{with_s / without_s:.2f} times, or {with_s - without_s:+.2f} s (target: {MAX_DELAY_S:g}); "
        f"after an edit, {statistics.median(b - a for a, b in edited):+.2f} s"
    )
    return with_s - without_s <= MAX_DELAY_S


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--directory", default="/var/tmp", help="a directory on a real disk")
    arguments = parser.parse_args()
    if os.geteuid():
        parser.error("the benchmark needs root")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        with Network(Path(directory), has_slurm=False) as network:
            host = SeparateHomes(network, controllers=1, disk=Path(directory)).controllers[0]
            results = [measure(Project(host, name), name, arguments.runs) for name in BUILD_SYSTEMS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
