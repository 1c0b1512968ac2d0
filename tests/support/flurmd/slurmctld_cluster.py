"""A real slurmctld whose nodes run flurmd, in private namespaces."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.cluster import SandboxCluster
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.support.slurm.slurm_conf import NODES
from tests.support.waiting import poll
from tests.thorough import thorough_only

needs_slurmctld = [
    pytest.mark.slurm,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("slurmctld") is None, reason="needs root and slurmctld"),
]
RELEASES = ["22.05", pytest.param("24.11", marks=[pytest.mark.trixie, thorough_only])]
ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 20.0


class SlurmctldWithFlurmd(SandboxCluster):
    """A cluster of Debian's slurmctld with flurmd on every node."""

    def start(self) -> None:
        extra_conf = "TreeWidth=2\\nProlog=/mnt/cluster/prolog\\nEpilog=/mnt/cluster/epilog\\n"
        extra_conf += "MaxNodeCount=16\\nPartitionName=all Nodes=ALL\\n"
        self.sandbox.run(f"mkdir -p {CLUSTER_DIR}/state; printf '{extra_conf}' >> /etc/slurm/slurm.conf")
        for program in ("prolog", "epilog"):
            self.sandbox.write(f"{CLUSTER_DIR}/{program}", f"#!/bin/sh\n[ ! -e /mnt/{program}-fails ]\n", mode=0o755)
        self.sandbox.write("/mnt/cluster/flurm.toml", '[flurm]\nslurm_conf = "/etc/slurm/slurm.conf"\n')
        self.sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
        for node in NODES:
            self.start_node(node)

    def start_node(self, node: str, *extra_args: str) -> None:
        """Start flurmd for a node. Its port, resources and spool come from slurm.conf."""
        argv = [sys.executable, "-m", "flurm.cli.flurmd", "-D", "--config", "/mnt/cluster/flurm.toml", "-N", node]
        argv += ["--munge-key", MUNGE_KEY, *extra_args]
        self.sandbox.spawn(argv, f"{CLUSTER_DIR}/{node}.out.log", env={"PYTHONPATH": str(ROOT)})

    def kill_node(self, node: str) -> None:
        assert self.client(f"kill -9 $(cat {CLUSTER_DIR}/spool.{node}/flurmd.pid)").exit == 0

    def await_text(self, path: str, text: str) -> None:
        """Wait until the file at `path` in the sandbox contains `text`."""
        self._await_output(f"cat {path}", text)

    def await_state(self, job_id: str, state: str) -> str:
        """Wait for a job to reach `state`, and return the output of `scontrol show job`."""
        return self._await_output(f"scontrol show job {job_id}", f"JobState={state} ")

    def _await_output(self, command: str, text: str) -> str:
        output = poll(lambda: self.client(command).stdout, TIMEOUT_S, 0.05, lambda output: text in output)
        assert text in output, output + self.logs()
        return output

    def submit(self, options: str) -> str:
        """Submit a job as alice and return its id."""
        result = self.client(f"sbatch --parsable {options}", user="alice")
        assert result.exit == 0, result.stderr
        return result.stdout.strip()


def start_slurmctld_with_flurmd(release: str) -> SlurmctldWithFlurmd:
    """Return a running cluster of a Slurm release, or skip the test if the release is not installed."""
    if release != "22.05" and not (root := chroots.BY_RELEASE[release]).is_ready():
        pytest.skip(f"no Slurm {release} in {root.directory()}")
    return SlurmctldWithFlurmd(release)
