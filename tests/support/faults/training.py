"""The job of examples/training on four hosts that can lose power or be cut off."""

import re
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until

EXAMPLE = ROOT / "examples/training"
TORCH_BIN = Path(sys.prefix, "torch", "bin")
needs_torch = pytest.mark.skipif(
    not (TORCH_BIN / "torchrun").exists(), reason="`make thorough PART=training` installs PyTorch"
)
_NEW_KERNEL = """
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
unshare --time --fork --boottime=-$(cut -d. -f1 /proc/uptime)"""
"""A command prefix that provides the boot ID and the uptime of a host that has just booted."""


class Write(NamedTuple):
    """A line that a rank has written directly to the shared directory."""

    time_s: float
    run: int
    step: int
    loss: str
    rank: int


class Training:
    """A cluster with default settings, on which alice's job 1 trains until the test ends."""

    def __init__(self, network: Network) -> None:
        self._sandbox, self.controller = network.sandbox, network.add("ctl")
        self.nodes = {name: network.add(name) for name in ("n1", "n2", "n3", "n4")}
        self._join = self.controller.init().node
        for node in self.nodes.values():
            node.check(self._join)
        environment = f"PATH=$PATH:{TORCH_BIN}"
        self.controller.check(f"cp {EXAMPLE}/train.* .; {environment} sbatch train.sh --steps=1000000", "alice")

    def read(self, name: str) -> str:
        """Return the complete lines of a file in the job's working directory."""
        path = self._sandbox.host_path(f"/mnt/alice/{name}")
        return path.read_text().rpartition("\n")[0] if path.exists() else ""

    def field(self, name: str) -> str:
        """Return one of squeue's fields for the job."""
        return self.controller.check(f"squeue -h -t all -j 1 -O {name}").strip()

    def hosts(self) -> list[Host]:
        """Return the hosts of the current run by rank. The first one runs the batch script."""
        names = self.controller.check(f"scontrol show hostnames '{self.field('NodeList')}'").split()
        return [self.nodes[name] for name in names]

    def reported_steps(self, run: int, event: str) -> list[int]:
        """Return the steps in a run's output lines about "saved" or "starts after"."""
        return [int(step) for step in re.findall(rf"run {run} {event} step (\d+)", self.read("train-1.out"))]

    def wait_for_checkpoint(self, run: int) -> None:
        """Wait until a run saves another checkpoint."""
        before = self.reported_steps(run, "saved")
        wait_until(lambda: self.reported_steps(run, "saved") != before, 2 * TIMEOUT_S)

    def writes(self) -> list[Write]:
        """Return the metrics of all runs and ranks in the order in which they were written."""
        rows = ((*line.split(","), rank) for rank in (0, 1) for line in self.read(f"train-1/rank{rank}.csv").split())
        return sorted(Write(float(time_s), int(run), int(step), loss, rank) for time_s, run, step, loss, rank in rows)

    def boot(self, host: Host) -> None:
        """Boot a host that is off, and start its flurmd."""
        host.boot()
        host.check(f"{_NEW_KERNEL} {self._join}")

    def wait_for_nodes(self) -> None:
        """Resume the nodes that are DOWN, and wait until all nodes are in service."""
        self.controller.check("""
            while sinfo -ho %T | grep -qvxE 'idle|mixed|allocated'; do
                for node in $(sinfo -hN -t down -o %N); do scontrol update nodename=$node state=resume || true; done
                sleep 1
            done""")


def process_states(host: Host) -> set[str]:
    """Return the states, such as "T" for stopped, of the job's live processes on a host."""
    lines = host.run("ps -ww -u alice -o state=,args=").stdout.splitlines()
    return {line[0] for line in lines if "flurm.node.zygote" not in line} - {"Z"}  # FLURM copies her output as alice.
