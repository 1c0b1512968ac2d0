"""A real Slurm cluster with FLURM's client commands, for running the Slurm scenarios with those commands."""

import sys
import sysconfig
from pathlib import Path

from flurm.client import native_launcher
from flurm.client.main import COMMANDS
from tests.support.slurm.cluster import RealCluster
from tests.support.slurm.sandbox import CLUSTER_DIR, CommandResult

BIN = f"{CLUSTER_DIR}/bin"
CONFIG = f"{CLUSTER_DIR}/client.toml"
SOURCE = Path(__file__).parents[3]
_TOML = f"""\
[flurm]
slurm_conf = "/etc/slurm/slurm.conf"
munge_key = "{CLUSTER_DIR}/munge.key"
munge_socket = "/run/munge/munge.socket.2"
state_dir = "{CLUSTER_DIR}/client-state"
"""


def find_public_python() -> str | None:
    """Return the path of this Python outside its virtual environment if any user can run it, or None."""
    python = Path(sys.executable).resolve()
    return str(python) if all(path.stat().st_mode & 0o001 for path in python.parents) else None


class FlurmClientCluster(RealCluster):
    """A cluster of Debian's slurmctld and slurmd in which `client` runs FLURM's sbatch, squeue and so on."""

    def __init__(self, release: str, conf: tuple[str, ...] = (), *, is_warm: bool = False) -> None:
        """Start the cluster. If `is_warm`, the commands go through the native launcher where they can."""
        self._is_warm = is_warm
        super().__init__(release, conf)

    def start(self) -> None:
        """Start the cluster, then put the commands on the users' path."""
        super().start()
        self.sandbox.expose_paths(SOURCE / "flurm", Path(sysconfig.get_paths()["purelib"]))
        self.sandbox.write(CONFIG, _TOML)
        paths = f"{SOURCE}:{sysconfig.get_paths()['purelib']}"
        for name in COMMANDS:
            script = f"#!/bin/sh\nexport FLURM_CONF={CONFIG} PYTHONPATH={paths}\n"
            program = f"{find_public_python()} -m flurm.client.main"
            if self._is_warm and name in native_launcher.COMMANDS:
                program = f"{native_launcher.PROGRAM} {find_public_python()} -P '{native_launcher.FRESH_CODE}' {name}"
            script += f'exec {program} {name} "$@"\n'
            self.sandbox.write(f"{BIN}/{name}", script, mode=0o755)

    def client(self, command: str, user: str = "root", timeout_s: int = 60) -> CommandResult:
        """Run a shell command as `user` with FLURM's commands first on the PATH."""
        return self.sandbox.run(f"export PATH={BIN}:$PATH\n{command}", user=user, timeout_s=timeout_s)
