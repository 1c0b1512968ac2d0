"""A real slurmctld whose nodes are flurmd, in namespaces of its own."""

import os
import shutil
import sys
import time
from pathlib import Path

import pytest

from tests.slurm import roots
from tests.slurm.cluster import Cluster
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.slurm.slurm_conf import NODES
from tests.thorough import thorough_only

needs_slurmctld = [
    pytest.mark.slurm,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("slurmctld") is None, reason="needs root and slurmctld"),
]
RELEASES = ["22.05", pytest.param("24.11", marks=[pytest.mark.trixie, thorough_only])]
ROOT = Path(__file__).resolve().parents[2]
PATIENCE_S = 20.0


class FlurmNodes(Cluster):
    """Debian's slurmctld, with flurmd for all of its nodes."""

    def start(self) -> None:
        more = "TreeWidth=2\\nProlog=/mnt/cluster/prolog\\nEpilog=/mnt/cluster/epilog\\n"
        more += "MaxNodeCount=16\\nPartitionName=all Nodes=ALL\\n"
        self.sandbox.run(f"mkdir -p {CLUSTER_DIR}/state; printf '{more}' >> /etc/slurm/slurm.conf")
        for program in ("prolog", "epilog"):
            self.sandbox.write(f"{CLUSTER_DIR}/{program}", f"#!/bin/sh\n[ ! -e /mnt/{program}-fails ]\n", mode=0o755)
        self.sandbox.write("/mnt/cluster/flurm.toml", '[flurm]\nslurm_conf = "/etc/slurm/slurm.conf"\n')
        self.sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
        for node in NODES:
            self.start_node(node)

    def start_node(self, node: str, *more: str) -> None:
        """Port, size and spool come from the slurm.conf."""
        argv = [sys.executable, "-m", "flurm.cli.flurmd", "-D", "--config", "/mnt/cluster/flurm.toml", "-N", node]
        argv += ["--munge-key", MUNGE_KEY, *more]
        self.sandbox.spawn(argv, f"{CLUSTER_DIR}/{node}.out.log", env={"PYTHONPATH": str(ROOT)})

    def kill_node(self, node: str) -> None:
        assert self.client(f"kill -9 $(cat {CLUSTER_DIR}/spool.{node}/flurmd.pid)").exit == 0

    def await_text(self, path: str, text: str) -> None:
        give_up_s = time.monotonic() + PATIENCE_S
        while text not in (shown := self.client(f"cat {path}").stdout):
            assert time.monotonic() < give_up_s, shown + self.logs()
            time.sleep(0.05)

    def await_state(self, job_id: str, state: str) -> str:
        """Wait for a job's state; what `scontrol show job` says then."""
        give_up_s = time.monotonic() + PATIENCE_S
        while f"JobState={state} " not in (shown := self.client(f"scontrol show job {job_id}").stdout):
            assert time.monotonic() < give_up_s, shown + self.logs()
            time.sleep(0.05)
        return shown

    def submit(self, options: str) -> str:
        done = self.client(f"sbatch --parsable {options}", user="alice")
        assert done.exit == 0, done.stderr
        return done.stdout.strip()


def flurm_nodes(release: str) -> FlurmNodes:
    """Such a cluster of a release, where there is one; it is up."""
    if release != "22.05" and not (root := roots.BY_RELEASE[release]).ready():
        pytest.skip(f"no Slurm {release} in {root.directory()}")
    return FlurmNodes(release)
