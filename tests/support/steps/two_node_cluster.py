"""A small cluster with FLURM's controller on the login host and flurmd on two separate hosts, n1 and n2."""

import os
import sys
from pathlib import Path

import flurm
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.hosts import add_bridge, add_host
from tests.support.slurm.real_slurmd import wait_for_node_state
from tests.support.slurm.sandbox import CLUSTER_DIR, PATH, CommandResult, Sandbox
from tests.support.waiting import until_loop

LOCAL_DIR = "/mnt/local"
"""A directory that is private to each host."""
ADDRESSES = {"ctl": "10.78.0.254", "n1": "10.78.0.1", "n2": "10.78.0.2"}
CONF = f"""\
ClusterName=site
SlurmctldHost=ctl
SlurmUser=root
SlurmdSpoolDir={CLUSTER_DIR}/spool.%n
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
DefMemPerCPU=2000
KillWait=2
SlurmdParameters=config_overrides
NodeName=n[1-2] CPUs=2 RealMemory=8000
PartitionName=debug Nodes=n[1-2] Default=YES MaxTime=1:00:00
"""
MPI_SUMS = "0 n1 6\n1 n1 6\n2 n2 6\n3 n2 6\n"


class TwoNodeCluster(Sandbox):
    """A sandbox that starts the cluster on entry. Users have Slurm's commands and `flurm` on their PATH."""

    def __enter__(self) -> TwoNodeCluster:
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def _start(self) -> None:
        self.expose_paths(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        self.write("/mnt/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{a} {n}\n" for n, a in ADDRESSES.items()))
        add_bridge(self, ADDRESSES["ctl"])
        self.run("ip link delete v0; mount -t tmpfs tmpfs /etc/munge")
        start_flurm(self, CONF, nodes=())
        for node in ("n1", "n2"):
            enter = add_host(self, node, ADDRESSES[node], LOCAL_DIR, "/dev/shm")
            daemon = f"exec {enter} {PROGRAMS}/flurmd --foreground --config {CLUSTER_DIR}/flurm.toml"
            self.spawn(["bash", "-c", daemon], f"{CLUSTER_DIR}/{node}.out.log")
        for node in ("n1", "n2"):
            wait_for_node_state(self, node, timeout_s=60)

    def try_run(self, command: str, user: str = "alice", timeout_s: int = 50) -> CommandResult:
        """Run a shell command as `user` and return its result without checking it."""
        return self.run(command, user, {"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=timeout_s)

    def check_output(self, command: str, user: str = "alice", timeout_s: int = 50) -> str:
        """Run a shell command with pipefail, assert that it succeeds and return its stdout."""
        result = self.try_run(f"set -o pipefail\n{command}", user, timeout_s)
        assert result.exit == 0, f"{command}: {result.exit}\n{result.stdout[-3000:]}\n{result.stderr[-3000:]}"
        return result.stdout

    def wait_until(self, condition: str, user: str = "alice") -> None:
        """Repeat a shell command until it succeeds."""
        self.check_output(until_loop(condition), user, timeout_s=30)


def build_mpi_program(site, library, name="sum", options=""):
    site.check_output(f"mpicc.{library} -o {name} {Path(__file__).with_name(f'{name}.c')} {options}")
