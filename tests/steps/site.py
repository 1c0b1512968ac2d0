"""A small site: FLURM's controller where the users are, and flurmd on two machines of their own, n1 and n2."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import flurm
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.hosts import add_bridge, add_host
from tests.slurm.real_slurmd import await_node
from tests.slurm.sandbox import CLUSTER_DIR, PATH, Outcome, Sandbox

LOCAL = "/mnt/local"
"""Each machine has its own."""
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


class Site(Sandbox):
    """Users have Slurm's commands and `flurm`."""

    def __enter__(self) -> Site:
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def _start(self) -> None:
        self.open_to_others(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        self.write("/mnt/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{a} {n}\n" for n, a in ADDRESSES.items()))
        add_bridge(self, ADDRESSES["ctl"])
        self.run("ip link delete v0; mount -t tmpfs tmpfs /etc/munge")
        start_flurm(self, CONF, nodes=())
        for node in ("n1", "n2"):
            enter = add_host(self, node, ADDRESSES[node], LOCAL, "/dev/shm")
            daemon = f"exec {enter} {PROGRAMS}/flurmd --foreground --config {CLUSTER_DIR}/flurm.toml"
            self.spawn(["bash", "-c", daemon], f"{CLUSTER_DIR}/{node}.out.log")
        for node in ("n1", "n2"):
            await_node(self, node, deadline_s=60)

    def tries(self, command: str, user: str = "alice", timeout_s: int = 50) -> Outcome:
        """What comes of a user's command."""
        return self.run(command, user, {"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=timeout_s)

    def does(self, command: str, user: str = "alice", timeout_s: int = 50) -> str:
        """What a command prints that succeeds."""
        done = self.tries(f"set -o pipefail\n{command}", user, timeout_s)
        assert done.exit == 0, f"{command}: {done.exit}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
        return done.stdout

    def until(self, condition: str, user: str = "alice") -> None:
        """Wait for a command to succeed."""
        self.does(f"until {condition}; do sleep 0.05; done", user, timeout_s=30)
