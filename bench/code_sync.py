"""Measure code snapshots (`--sync`) from a laptop. Run as root: python -m bench.code_sync [--files N] [--mib N]

Three controllers, two nodes and the laptop have their own namespaces and share no files. All of them use this machine's
CPUs, so the laptop's own work counts against other jobs too. The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import random
import statistics
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.hosts.laptop import add_laptop, log_in
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.waiting import wait_until

MAX_UPLOAD_BYTES, MAX_START_S, MAX_SLOWDOWN = 1 << 20, 2.0, 2.0
LAPTOP_USER, UPLOADS = "dana", 3
_SENT_BYTES = "awk '/eth0:/ { print $10 }' /proc/net/dev"


def write_project(root: Path, files: int, mib: int, seed: int) -> None:
    """Write a tree of distinct files that compress to about half their size."""
    rng = random.Random(seed)
    for number in range(files):
        path = root / f"package{number % 20}" / f"module{number % 200}" / f"file{number}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(rng.randbytes((mib << 19) // files).hex())
    (root / ".gitignore").write_text("__pycache__/\n*.py[cod]\n/build\n.venv\n*.ckpt\nwandb/\n")
    (root / "train.py").write_text("print('training')\n")


def time_start_s(host: Host, user: str, prepare: str = ":") -> float:
    """Return the time from the start of `flurm run` until the job's first command runs."""
    begun, started = host.check(f"{prepare}; date +%s.%N; flurm run date +%s.%N | tail -n 1", user).split()
    return float(started) - float(begun)


def time_submission(laptop: Host, project: Path, edit: str) -> tuple[float, int]:
    """Return the start time of a job with a snapshot, and all bytes that the laptop has sent for it."""
    before = int(laptop.check(_SENT_BYTES))
    start_s = time_start_s(laptop, LAPTOP_USER, f"cd {project}; {edit}")
    return start_s, int(laptop.check(_SENT_BYTES)) - before


def measure(directory: Path, files: int, mib: int, runs: int) -> bool:
    """Print the results, and return whether they meet the targets."""
    projects = [directory / f"project{number}" for number in range(1 + UPLOADS)]
    for number, project in enumerate(projects):
        write_project(project, files, mib, number)
    (projects[0] / "train.py").chmod(0o666)
    os.sync()
    with Network(directory, has_slurm=False) as network:
        lab = SeparateHomes(network, disk=directory)
        lab.controllers[0].check("flurm remote enable")
        log_in(laptop := add_laptop(network), lab.controllers[0], "alice")
        first_s, first_bytes = time_submission(laptop, projects[0], ":")
        edits = [time_submission(laptop, projects[0], f"echo 'print({run})' >> train.py") for run in range(runs)]
        edit_s, edit_bytes = statistics.median(s for s, _ in edits), max(size for _, size in edits)
        print(f"{files} files, {mib} MiB, three controllers, {os.cpu_count()} CPUs")
        print(f"first submission: {first_bytes / 2**20:.1f} MiB sent, started after {first_s:.2f} s")
        print(f"after a one-line edit: {edit_bytes / 2**20:.2f} MiB sent (target: under 1)")
        print(f"  started after {edit_s:.2f} s (target: {MAX_START_S:g}), the median of {runs}")
        idle_s = [time_start_s(lab.nodes[0], "bob") for _ in range(3 * runs)]
        busy_s = _time_starts_during_uploads(laptop, projects[1:], lab.nodes[0])
    idle, busy = statistics.median(idle_s), statistics.median(busy_s)
    print(f"start of another user's job: {idle:.2f} s idle, {busy:.2f} s during uploads ({len(busy_s)} jobs)")
    print(f"  {busy / idle:.2f} times as long (target: {MAX_SLOWDOWN:g})")
    return edit_bytes < MAX_UPLOAD_BYTES and edit_s <= MAX_START_S and busy <= MAX_SLOWDOWN * idle


def _time_starts_during_uploads(laptop: Host, projects: list[Path], host: Host) -> list[float]:
    """Time jobs on `host` for as long as the laptop uploads new projects, one after the other."""
    with ThreadPoolExecutor(1) as pool:
        before = int(laptop.check(_SENT_BYTES))
        commands = (f"cd {project}; flurm submit --hold true" for project in projects)
        uploads = pool.submit(lambda: [laptop.check(command, LAPTOP_USER) for command in commands])
        wait_until(lambda: uploads.done() or int(laptop.check(_SENT_BYTES)) > before + 100_000, TIMEOUT_S)
        times_s = [time_start_s(host, "bob")]
        while not uploads.done():
            times_s.append(time_start_s(host, "bob"))
        uploads.result()
    return times_s


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=5000)
    parser.add_argument("--mib", type=int, default=50)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--directory", default="/var/tmp", help="a directory on a real disk")
    arguments = parser.parse_args()
    if os.geteuid():
        parser.error("the benchmark needs root")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        return 0 if measure(Path(directory), arguments.files, arguments.mib, arguments.runs) else 1


if __name__ == "__main__":
    sys.exit(main())
