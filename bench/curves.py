"""Measure a sweep's page with long curves. Run as root: python -m bench.curves [--tasks N] [--points N]

A controller and two nodes have their own namespaces, and share this machine's CPUs. The page is first opened after the
sweep has ended, so no line has been read yet. The baseline parses every line with Python's `json`. The exit status is 1
if the table takes more than two seconds.
"""

import argparse
import json
import random
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.waiting import wait_until

MAX_TABLE_S, ROWS_PER_PAGE = 2.0, 100
_CURL = "curl -sS --noproxy '*' -b jar -c jar -H 'Origin: http://localhost:9090' http://localhost:9090"


def write_metrics(path: Path, points: int) -> None:
    """Write the file that every task gets."""
    rows = ({"step": step, "loss": random.random(), "lr": 1e-3} for step in range(1, points + 1))
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def time_parsing_s(path: Path) -> float:
    """Return how long Python's `json` takes for the lines of a file."""
    started_s = time.monotonic()
    for line in path.read_text().splitlines():
        json.loads(line)
    return time.monotonic() - started_s


def wait_for_page(host: Host, job: str, is_done: Callable[[str], bool]) -> float:
    """Reload an array's page until it passes a test, and return the monotonic time."""
    wait_until(lambda: is_done(host.check(f"{_CURL}/arrays/{job}", "alice")), 2 * TIMEOUT_S)
    return time.monotonic()


def measure(host: Host, metrics: Path, tasks: int, points: int) -> dict[str, float]:
    """Run a sweep, and return the seconds from opening its page until each part is there."""
    sweep = f"flurm sweep --parsable --grid n=$(seq -s, {tasks}) 'ln -s {metrics} metrics.jsonl; : {{n}}'"
    job = host.check(f"mkdir project; cd project; touch file; {sweep}", "alice").strip()
    host.check(f"flurm wait {job}; {_CURL}/login -d local=yes; {_CURL}/", "alice")
    started_s, rows = time.monotonic(), min(tasks, ROWS_PER_PAGE)
    times_s = {
        "table": wait_for_page(host, job, lambda page: page.count(f"<td>{points}</td>") >= rows),
        "first curves": wait_for_page(host, job, lambda page: "<polyline" in page),
        "all curves": wait_for_page(
            host, job, lambda page: page.count("<polyline") == 2 * tasks and "unread" not in page
        ),
    }
    seconds = {name: at_s - started_s for name, at_s in times_s.items()}
    host.check(f"flurm results {job}", "alice")
    return seconds | {"flurm results afterwards": time.monotonic() - times_s["all curves"]}


def main() -> int:
    """Print each time, and its ratio to the baseline."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=200)
    parser.add_argument("--points", type=int, default=100_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name, Network(Path(name), has_slurm=False) as network:
        Path(name).chmod(0o755)
        write_metrics(metrics := Path(name, "metrics.jsonl"), arguments.points)
        baseline_s = arguments.tasks * time_parsing_s(metrics)
        seconds = measure(
            SeparateHomes(network, controllers=1).controllers[0], metrics, arguments.tasks, arguments.points
        )
    print(f"json.loads of every line: {baseline_s:.1f} s")
    for label, time_s in seconds.items():
        print(f"{label}: {time_s:.2f} s, {time_s / baseline_s:.2f} times the baseline")
    return int(seconds["table"] > MAX_TABLE_S)


if __name__ == "__main__":
    sys.exit(main())
