"""Measure the second copy of a job's directory beside rsync over ssh. Run as root: python -m bench.copies [--mib N]

A controller and two nodes have their own namespaces, and share this machine's CPUs and one disk. A copy's time runs
from the end of the job's script until the holder has synced the generation. rsync does not sync what it writes. The
exit status is 1 if a target is missed.
"""

import argparse
import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from bench.measures import time_start_s
from tests.support.hosts.network import TIMEOUT_S, Network
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.hosts.sessions import find_openssh
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until

MAX_RSYNC_RATIO, MAX_JOB_SLOWDOWN, MAX_START_SLOWDOWN = 1.0, 1.05, 2.0
_SSH = "ssh -i /run/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error"
_BUSY = "import time; t = time.time(); sum(i * i for i in range(60_000_000)); print(time.time() - t)"


class Bench:
    """A lab in which alice's jobs on node1 take over prepared directories, which are then copied to node2."""

    def __init__(self, network: Network, directory: Path) -> None:
        """Start the cluster, and an sshd on node2."""
        self.lab, self._directory = SeparateHomes(network, controllers=1, disk=directory), directory
        self.controller, (self.origin, self.holder) = self.lab.controllers[0], self.lab.nodes
        self.holder.check(f"mkdir {directory}/store; mkdir -p {STORE}; mount --bind {directory}/store {STORE}")
        self.controller.check("mkdir project; touch project/file", "alice")
        key = self.origin.check("ssh-keygen -q -t ed25519 -N '' -f /run/key; cat /run/key.pub").strip()
        options = "-f /dev/null -h /run/key -o AuthorizedKeysFile=/run/allowed -o UsePAM=no -o PidFile=none"
        self.holder.check(f"""
            grep -q ^sshd: /etc/passwd || echo sshd:x:999:999::/:/bin/false >> /etc/passwd
            ssh-keygen -q -t ed25519 -N '' -f /run/key; echo '{key}' > /run/allowed; mkdir /run/sshd
            {find_openssh() / "usr/sbin/sshd"} {options}""")

    def time_rsync_s(self, name: str) -> float:
        """Return how long rsync takes for one of the prepared directories."""
        target = self._directory / f"rsync-{os.urandom(4).hex()}"
        os.sync()
        command = f"rsync -a -e '{_SSH}' /mnt/alice/{name}/ {self.holder.address}:{target}"
        begun, ended = self.origin.check(f"date +%s.%N; {command}; date +%s.%N").split()
        self.holder.check(f"rm -r {target}; sync")
        return float(ended) - float(begun)

    def time_copy_s(self, name: str, meanwhile: Callable[[Callable[[], bool]], None] = lambda is_done: None) -> float:
        """Return how long the copy takes. `meanwhile` runs during it, and gets a test for its end."""
        script = f"'mv ~/{name} data; date +%s.%N'"
        job = self.controller.check(f"cd project; flurm submit --parsable --sync -w node1 {script}", "alice").strip()

        def find_head() -> Path | None:
            heads = (self._directory / "store").glob(f"job-{job}-*/head")
            return next((path for path in heads if json.loads(path.read_text())["labels"].get("is_final")), None)

        meanwhile(lambda: bool(find_head()))
        while not (head := find_head()):
            time.sleep(0.1)
        taken_s = head.stat().st_mtime - float(self.controller.check(f"flurm logs {job}", "alice"))
        self.origin.check(f"mv flurm-jobs/job-{job}-*/data {name}", "alice")
        self.controller.check(f"flurm clean {job}; sync", "alice")
        return taken_s

    def peak_memory_mib(self) -> int:
        """Return the sum of the peak resident sizes of both nodes' daemons."""
        command = "awk '/VmHWM/ { print $2 }' /proc/$(pgrep -of flurmd)/status"
        return sum(int(node.check(command)) for node in self.lab.nodes) >> 10

    @contextlib.contextmanager
    def gigabit_link(self) -> Iterator[None]:
        """Limit the sender to 1 Gbit/s. Without a limit, the two ends of a copy leave none of two cores to the job."""
        self.origin.check("tc qdisc replace dev eth0 root tbf rate 1gbit burst 1m latency 200ms")
        yield
        self.origin.check("tc qdisc delete dev eth0 root")

    def time_busy_job_s(self, *, copies: bool) -> float:
        """Return the time of a computation in a job, during which its large file is copied or not."""
        take, give = ("mv ~/large data; sleep 4;", "mv data ~/large") if copies else ("", "")
        script = f"""'{take} {sys.executable} -c "{_BUSY}"; {give}'"""
        seconds = float(self.controller.check(f"cd project; flurm run --sync -w node1 {script} | tail -n 1", "alice"))
        wait_until(lambda: not self.controller.run("flurm clean --older-than 1s", "alice").exit, TIMEOUT_S)
        return seconds


def measure(directory: Path, mib: int, files: int, runs: int) -> bool:
    """Print the results, and return whether they meet the targets."""
    is_met = True
    with Network(directory, find_openssh(), has_slurm=False) as network:
        bench = Bench(network, directory)
        make_small = f"""import os
for n in range({files}):
    os.makedirs(f'small/{{n // 500}}', exist_ok=True)
    open(f'small/{{n // 500}}/{{n}}', 'wb').write(os.urandom(1000 + n % 7000))"""
        bench.origin.check(f'python -c "{make_small}"; mkdir large medium', "alice")
        bench.origin.check(
            f"head -c {mib}M /dev/urandom > large/file; head -c {mib // 8}M large/file > medium/file", "alice"
        )
        bench.time_copy_s("medium")
        memory_mib = bench.peak_memory_mib()
        bench.time_copy_s("large")
        print(f"daemons' peak memory: {memory_mib} MiB after {mib // 8} MiB, {bench.peak_memory_mib()} MiB after {mib}")
        for name, label in (("large", f"one file of {mib} MiB"), ("small", f"{files} files of 1 to 8 kB")):
            pairs = [(bench.time_copy_s(name), bench.time_rsync_s(name)) for _ in range(runs)]
            own_s, rsync_s = (statistics.median(times) for times in zip(*pairs, strict=True))
            print(f"{label}: {own_s:.1f} s, rsync {rsync_s:.1f} s, ratio {own_s / rsync_s:.2f} (target: 1, aim: 0.5)")
            is_met &= own_s <= MAX_RSYNC_RATIO * rsync_s

        with bench.gigabit_link():
            pairs = [(bench.time_busy_job_s(copies=False), bench.time_busy_job_s(copies=True)) for _ in range(runs)]
        alone_s, copying_s = (statistics.median(times) for times in zip(*pairs, strict=True))
        print(f"busy job: {alone_s:.2f} s, copying {copying_s:.2f} s, ratio {copying_s / alone_s:.2f} (target: 1.05)")

        idle, busy = [time_start_s(bench.controller, "bob") for _ in range(3 * runs)], list[float]()

        def time_starts(is_done: Callable[[], bool]) -> None:
            while not is_done():
                busy.append(time_start_s(bench.controller, "bob"))

        bench.time_copy_s("large", time_starts)
        idle_s, busy_s = statistics.median(idle), statistics.median(busy)
        print(f"job start: {idle_s:.2f} s, copying {busy_s:.2f} s, ratio {busy_s / idle_s:.2f} (target: 2)")
    return is_met and copying_s <= MAX_JOB_SLOWDOWN * alone_s and busy_s <= MAX_START_SLOWDOWN * idle_s


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=2048)
    parser.add_argument("--files", type=int, default=50_000)
    parser.add_argument("--runs", type=int, default=3)
    return run_on_disk(parser, lambda directory, given: measure(directory, given.mib, given.files, given.runs))


def run_on_disk(parser: argparse.ArgumentParser, run: Callable[[Path, argparse.Namespace], bool]) -> int:
    """Parse the arguments, run a benchmark in a temporary directory, and return the exit status."""
    parser.add_argument("--directory", default="/var/tmp", help="a directory on a real disk")
    arguments = parser.parse_args()
    if os.geteuid():
        parser.error("the benchmark needs root")
    with tempfile.TemporaryDirectory(prefix="flurm-bench-", dir=arguments.directory) as directory:
        Path(directory).chmod(0o755)
        return 0 if run(Path(directory), arguments) else 1


if __name__ == "__main__":
    sys.exit(main())
