"""FLURM in a sandbox, replacing slurmctld and slurmd.

`start_flurm` is the only code that knows how to start FLURM. It takes a sandbox, the text of a slurm.conf (controller
`ctl` at 127.0.0.1:6817, nodes n1-n4 on ports 17001-17004 of 127.0.0.1) and the path of a MUNGE key in the sandbox.

It runs `flurm foreground --config FILE` with a flurm.toml that sets `slurm_conf`, `munge_key`, `state_dir` and
`log_dir`. For each node it runs `flurmd --config FILE` with the same keys plus `node_name` and `spool_dir` under
`[flurm.slurmd]`. All daemons run as root from the directory of the current interpreter. The caller must wait for the
nodes to come up.
"""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.support.slurm.cluster import SandboxCluster
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox
from tests.support.slurm.slurm_conf import NODES, slurm_conf

PROGRAMS = Path(sys.executable).parent
_FLURM_TOML = """\
[flurm]
slurm_conf = "{slurm_conf}"
munge_key = "{munge_key}"
state_dir = "{directory}/flurm"
log_dir = "{directory}/flurm-log"
"""
_NODE_TOML = """\

[flurm.slurmd]
node_name = "{node}"
spool_dir = "{directory}/spool.{node}"
"""


@dataclass
class FlurmDaemons:
    """The processes of a running controller and of its node daemons, keyed by node name."""

    controller: subprocess.Popen[bytes]
    nodes: dict[str, subprocess.Popen[bytes]]

    def stop(self, timeout_s: float = 10) -> None:
        """Send SIGTERM to the controller and then the nodes, and kill any that do not exit in time."""
        for daemon in (self.controller, *self.nodes.values()):
            daemon.terminate()
        for daemon in (self.controller, *self.nodes.values()):
            try:
                daemon.wait(timeout_s)
            except subprocess.TimeoutExpired:
                daemon.kill()
                daemon.wait()


def is_flurm_installed() -> bool:
    """Return whether `flurm` and `flurmd` are installed in this Python environment."""
    return all((PROGRAMS / name).exists() for name in ("flurm", "flurmd"))


def start_flurm(
    sandbox: Sandbox,
    slurm_conf_text: str,
    munge_key: str = MUNGE_KEY,
    nodes: tuple[str, ...] = NODES,
    settings: str = "",
    slurm_conf_path: str = "/etc/slurm/slurm.conf",
) -> FlurmDaemons:
    """Start a controller and the given nodes without waiting for them to come up.

    `settings` holds extra lines for the [flurm] table. If `slurm_conf_text` is empty, the caller provides the file at
    `slurm_conf_path`.
    """
    if slurm_conf_text:
        sandbox.write("/etc/slurm/slurm.conf", slurm_conf_text)
    common = _FLURM_TOML.format(directory=CLUSTER_DIR, munge_key=munge_key, slurm_conf=slurm_conf_path) + settings
    sandbox.write(f"{CLUSTER_DIR}/flurm.toml", common)
    controller = spawn_daemon(sandbox, "flurm")
    daemons = {}
    for node in nodes:
        sandbox.write(f"{CLUSTER_DIR}/{node}.toml", common + _NODE_TOML.format(directory=CLUSTER_DIR, node=node))
        daemons[node] = spawn_daemon(sandbox, node)
    return FlurmDaemons(controller, daemons)


def spawn_daemon(sandbox: Sandbox, name: str) -> subprocess.Popen[bytes]:
    """Start the controller (`name` is "flurm") or the named node's daemon with its existing config file."""
    argv = [str(PROGRAMS / "flurm"), "foreground"] if name == "flurm" else [str(PROGRAMS / "flurmd"), "--foreground"]
    return sandbox.spawn([*argv, "--config", f"{CLUSTER_DIR}/{name}.toml"], f"{CLUSTER_DIR}/{name}.out.log")


class FlurmCluster(SandboxCluster):
    """A FLURM cluster with the clients of a Slurm release, set up like `RealCluster`.

    If `slurmd` is true, the nodes run Slurm's slurmd instead of flurmd.
    """

    def __init__(self, release: str, conf: tuple[str, ...] = (), slurmd: bool = False) -> None:
        self.slurmd = slurmd
        super().__init__(release, conf)

    def start(self) -> None:
        """Start the controller and all nodes."""
        text = slurm_conf(extra_lines=self.conf)
        if self.foreign and not self.slurmd:
            self.sandbox.use_foreign_clients()
        self.flurm = start_flurm(self.sandbox, text, nodes=() if self.slurmd else NODES)
        for node in NODES if self.slurmd else ():
            start_real_slurmd(self.sandbox, node, text, self.foreign)
