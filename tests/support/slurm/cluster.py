"""A real Slurm cluster in a sandbox: slurmctld and four slurmd, from Debian 12 (22.05) or a chroot (newer).

When `RealCluster("22.05")` returns, every node is idle. The golden files are recorded from this cluster. Every cluster
that can run scenarios provides `release`, `sandbox` and `client(command, user)`.
"""

import time
from pathlib import Path

from tests.support.slurm import chroots
from tests.support.slurm.sandbox import CLUSTER_DIR, CommandResult, Sandbox
from tests.support.slurm.slurm_conf import NODES, slurm_conf

RELEASES = ("22.05", "24.11")
"""The releases used in most comparisons. Scenarios also run with the newest release."""
ALL_RELEASES = (*RELEASES, "26.05")


class ClusterNotUpError(Exception):
    """The nodes did not become idle in time. The message includes the daemons' logs."""


class SandboxCluster:
    """Base class for a sandbox with the clients of one Slurm release.

    Subclasses start the controller and the nodes. `conf` holds extra slurm.conf lines.
    """

    def __init__(self, release: str, conf: tuple[str, ...] = ()) -> None:
        self.release = release
        self.conf = conf
        self.foreign = release != "22.05"
        root: Path | None = chroots.BY_RELEASE[release].ensure() if self.foreign else None
        self.sandbox = Sandbox(root)
        try:
            self.sandbox.write("/etc/slurm/slurm.conf", slurm_conf(extra_lines=self.conf))
            self.start()
            self.wait_until_idle()
        except BaseException:
            self.sandbox.close()
            raise

    def start(self) -> None:
        """Start the controller and the nodes."""
        raise NotImplementedError

    def logs(self) -> str:
        """Return the last lines of the daemons' logs, for use in a failure message."""
        return self.sandbox.run(f"tail -n 15 {CLUSTER_DIR}/*.out.log").stdout

    def client(self, command: str, user: str = "root", timeout_s: int = 30) -> CommandResult:
        """Run a shell command as `user` with this release's clients on the PATH."""
        return self.sandbox.run(command, user=user, foreign=self.foreign, timeout_s=timeout_s)

    def run_admin(self, command: str) -> CommandResult:
        """Run a setup or polling command as root, always with Slurm's own clients."""
        return self.sandbox.run(command, foreign=self.foreign, timeout_s=60)

    def wait_until_idle(self, timeout_s: float = 30) -> None:
        """Wait until all nodes are idle."""
        deadline = time.monotonic() + timeout_s
        while True:
            node_states = self.client("sinfo -h -N -p debug -o '%N %T'").stdout.split()
            if node_states == [token for node in NODES for token in (node, "idle")]:
                return
            if time.monotonic() > deadline:
                raise ClusterNotUpError(f"nodes are {' '.join(node_states)!r}\n{self.logs()}")
            time.sleep(0.1)

    def close(self) -> None:
        """Kill the cluster."""
        self.sandbox.close()

    def __enter__(self) -> SandboxCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class RealCluster(SandboxCluster):
    """A cluster of Debian's slurmctld and slurmd."""

    def start(self) -> None:
        """Start slurmctld and then the nodes, so that their first registration succeeds."""
        plugin = "disabled" if self.foreign else "cgroup/v1"
        self.sandbox.write("/etc/slurm/cgroup.conf", f"CgroupPlugin={plugin}\n")
        self.sandbox.run(f"mkdir -p {CLUSTER_DIR}/state {' '.join(f'{CLUSTER_DIR}/spool.{n}' for n in NODES)}")
        self.sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
        deadline = time.monotonic() + 20
        while "UP" not in self.client("scontrol ping").stdout and time.monotonic() < deadline:
            time.sleep(0.1)
        for node in NODES:
            self.sandbox.spawn(["slurmd", "-D", "-N", node], f"{CLUSTER_DIR}/{node}.out.log", foreign=self.foreign)
