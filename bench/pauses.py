"""Measure a pause and a continuation beside rsync of the checkpoint. Run as root: python -m bench.pauses [--mib N]

The lab is that of `bench.copies`. The job writes its checkpoint when it gets SIGTERM, so none of it has been copied
before the pause. It is continued as soon as its resources are free. The exit status is 1 if continuing on the job's own
node has sent its checkpoint.
"""

import argparse
import os
import statistics
import sys
import time
from pathlib import Path
from typing import NamedTuple

from bench.copies import Bench, run_on_disk
from tests.support.hosts.network import TIMEOUT_S, Network
from tests.support.hosts.sessions import find_openssh
from tests.support.waiting import wait_until

MAX_SENT_SHARE = 0.01
"""The traffic allowed if the job stays on its node, as a share of the checkpoint. Daemons talk all the time."""
_JOB = """\
save() { echo saving $(date +%s.%N); cp ~/large/file checkpoint; echo saved $(date +%s.%N); exit 0; }
trap save TERM
echo step $(date +%s.%N) $(stat -c %s checkpoint 2> /dev/null)
while :; do sleep 0.02; done"""


class Times(NamedTuple):
    """The results of one pause."""

    save_s: float
    free_s: float
    """From `flurm pause` until the node is idle, including the save."""
    first_step_s: float
    """From `flurm continue` until the program runs with its whole checkpoint."""
    sent_bytes: int
    """The traffic of the job's first node in that time."""


class PauseBench(Bench):
    """A lab in which alice's job on node1 is paused."""

    def time_pause(self, *, moves: bool, awaits_copy: bool) -> Times:
        """Pause a new job, and continue it on node2 or on its own node, at once or when its copy is complete."""
        job = self._ask(f"cd project; flurm submit --parsable --sync -x node2 '{_JOB}'").strip()
        self._wait_for_lines(job, "step", 1)
        os.sync()
        paused_s = time.time()
        self._ask(f"flurm pause {job}")
        self.controller.check("until [ $(flurm sinfo -h -n node1 -o %T) = idle ]; do sleep 0.02; done")
        free_s = time.time() - paused_s
        if awaits_copy:
            wait_until(lambda: "lets it run again." in self._ask(f"flurm why {job}"), TIMEOUT_S)
        if moves:
            self.controller.check("flurm drain node1")
            self._ask(f"flurm scontrol update JobId={job} ExcNodeList=")
        bytes_before, continued_s = self._count_bytes(), time.time()
        self._ask(f"flurm continue {job}")
        step_s, size = self._wait_for_lines(job, "step", 2)
        sent_bytes = self._count_bytes() - bytes_before
        assert size == int(self.origin.check("stat -c %s large/file", "alice")), "the job has lost its checkpoint"
        save_s = self._wait_for_lines(job, "saved", 1)[0] - self._wait_for_lines(job, "saving", 1)[0]
        self._ask(f"flurm cancel -s KILL -b {job}; flurm wait {job} || true")
        if moves:
            self.controller.check("flurm resume node1")
        wait_until(lambda: not self.controller.run(f"flurm clean {job}", "alice").exit, TIMEOUT_S)
        return Times(save_s, free_s, step_s - continued_s, sent_bytes)

    def _ask(self, command: str) -> str:
        return self.controller.check(command, "alice")

    def _wait_for_lines(self, job: str, word: str, count: int) -> list[float]:
        """Wait until a job has printed so many lines that start with a word, and return the numbers in the last."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline_s:
            output = self.controller.run(f"flurm logs {job}", "alice").stdout  # A starting job has no log yet.
            lines = [line.split() for line in output.splitlines() if line.startswith(word)]
            if len(lines) >= count:
                return [float(text) for text in lines[count - 1][1:]]
            time.sleep(0.5)
        raise TimeoutError(f"job {job} has not printed {word!r}")

    def _count_bytes(self) -> int:
        fields = self.origin.check("grep eth0: /proc/net/dev").partition(":")[2].split()
        return int(fields[0]) + int(fields[8])


def measure(directory: Path, mib: int, runs: int) -> bool:
    """Print the results, and return whether a job that stays on its node sends nothing."""
    with Network(directory, find_openssh(), has_slurm=False) as network:
        bench = PauseBench(network, directory)
        make_checkpoint = f"mkdir -p large; head -c {mib}M /dev/urandom > large/file"
        bench.holder.check("mkdir large; touch large/file", "alice")
        rsync_s, results = list[float](), dict[str, list[Times]]()
        for _ in range(runs):
            for label, moves, awaits_copy in (
                ("on another node, at once", True, False),
                ("on another node, after the copy", True, True),
                ("on its own node, after the copy", False, True),
            ):
                bench.origin.check(make_checkpoint, "alice")  # A holder would recognize the earlier content.
                results.setdefault(label, []).append(bench.time_pause(moves=moves, awaits_copy=awaits_copy))
            rsync_s.append(bench.time_rsync_s("large"))
    reference_s, every = statistics.median(rsync_s), [times for listed in results.values() for times in listed]
    save_s, free_s = statistics.median(each.save_s for each in every), statistics.median(each.free_s for each in every)
    print(f"rsync of {mib} MiB: {reference_s:.1f} s")
    print(f"pause to free resources: {free_s:.1f} s, ratio {free_s / reference_s:.2f}; the save takes {save_s:.1f} s")
    for label, listed in results.items():
        step_s = statistics.median(each.first_step_s for each in listed)
        sent_mib = max(each.sent_bytes for each in listed) / (1 << 20)
        print(
            f"continue to first step {label}: {step_s:.1f} s, ratio {step_s / reference_s:.2f}, {sent_mib:.1f} MiB sent"
        )
    return sent_mib <= MAX_SENT_SHARE * mib


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--runs", type=int, default=3)
    return run_on_disk(parser, lambda directory, arguments: measure(directory, arguments.mib, arguments.runs))


if __name__ == "__main__":
    sys.exit(main())
