"""Measure the submission of a large sweep from a laptop. Run as root: python -m bench.sweeps [--tasks N]

Three controllers, two nodes and the laptop have their own namespaces. The exit status is 1 if the target is missed.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import tempfile
from pathlib import Path

from tests.support.hosts.laptop import USER, add_laptop, log_in
from tests.support.hosts.network import Network
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes

MAX_SUBMIT_S = 2.0


def time_submission_s(project: Project, command: str) -> float:
    """Return how long a command that submits a job takes, and cancel the job."""
    begun, job, ended = project.check(f"date +%s.%N; {command}; date +%s.%N").split()
    project.check(f"flurm cancel {job}")
    return float(ended) - float(begun)


def measure(directory: Path, tasks: int, runs: int) -> bool:
    """Print the results, and return whether they meet the target."""
    train = "python3 train.py --lr {lr} --seed {seed}"
    commands = {
        "one job": "flurm submit --parsable --hold python3 train.py",
        "grid": f"flurm sweep --parsable --hold --grid lr=$(seq -s, 100) --grid seed=$(seq -s, {tasks // 100}) {train}",
        "CSV file": f"flurm sweep --parsable --hold --csv runs.csv {train}",
    }
    with Network(directory, has_slurm=False) as network:
        lab = SeparateHomes(network, disk=directory)
        lab.controllers[0].check("flurm remote enable")
        log_in(laptop := add_laptop(network), lab.controllers[0], "alice")
        project = Project(laptop, "sweep", USER)
        project.check(f"(echo lr,seed; seq -f '0.001,%g' {tasks}) > runs.csv")
        time_submission_s(project, commands["one job"])  # This starts the gateways.
        rounds = [[time_submission_s(project, command) for command in commands.values()] for _ in range(runs)]
    medians_s = [statistics.median(times_s) for times_s in zip(*rounds, strict=True)]
    print(f"{tasks} tasks, three controllers, {os.cpu_count()} CPUs, medians of {runs} (target: {MAX_SUBMIT_S:g} s)")
    for name, median_s in zip(commands, medians_s, strict=True):
        print(f"{name}: {median_s:.2f} s, or {median_s / medians_s[0]:.2f} times one job")
    return max(medians_s) <= MAX_SUBMIT_S


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--directory", default="/var/tmp", help="a directory on a real disk")
    arguments = parser.parse_args()
    if os.geteuid():
        parser.error("the benchmark needs root")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        return 0 if measure(Path(directory), arguments.tasks, arguments.runs) else 1


if __name__ == "__main__":
    sys.exit(main())
