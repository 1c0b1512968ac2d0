"""A lab that an earlier release has set up with its own `flurm init` and `flurm join`, from an installation by pip.

The controllers are ctl1, ctl2 and ctl3. The node gpu1 has four simulated GPUs, and cpu1 has none. All
hosts share one virtual environment, which at first has only that release and its dependencies. This needs a
package index.
"""

import json
import subprocess
import sys
from pathlib import Path

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.upgrade.releases import CURRENT_SOURCE, extract_commit
from tests.support.waiting import wait_until

_NODE = """
mkdir -p {disk}/{{lib,spool}} /etc/flurm
for name in lib spool; do mount --bind {disk}/$name /var/$name; done
printf '[flurm.slurmd]\\ncpus = 16\\nmemory = 16000\\n' > /etc/flurm/flurm.toml
"""


class Installations:
    """A virtual environment with an earlier release, and beside it the directory `release` for the current code."""

    def __init__(self, directory: Path, commit: str, python: str = sys.executable) -> None:
        self.directory, self.programs, self.release = directory, directory / "venv/bin", directory / "release"
        directory.chmod(0o755)
        extract_commit(commit, directory / "source")
        subprocess.run([python, "-m", "venv", self.programs.parent], check=True)
        self._pip("install", directory / "source")

    def install_release(self) -> None:
        """Fill the directory `release`."""
        self._pip("install", "--target", self.release, CURRENT_SOURCE)

    def install_current(self) -> None:
        """Replace the earlier release in the virtual environment."""
        self._pip("install", CURRENT_SOURCE)

    def install_beside(self) -> None:
        """Install the current code in a second virtual environment, with this Python, and use that from now on."""
        self.programs = self.directory / "new-venv/bin"
        subprocess.run([sys.executable, "-m", "venv", self.programs.parent], check=True)
        self.install_current()

    def _pip(self, *arguments: object) -> None:
        subprocess.run([self.programs / "pip", "--quiet", *map(str, arguments)], check=True, umask=0o022)


class ReleasedLab:
    """The hosts of the lab. Commands run on cpu1, which is also the login host."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.controllers = [network.add(name) for name in ("ctl1", "ctl2", "ctl3")]
        self.nodes = self.gpu_node, self.login = network.add("gpu1"), network.add("cpu1")
        join = self.controllers[0].init()
        for controller in self.controllers[1:]:
            controller.check(join.controller)
        for node in self.nodes:
            node.check(_NODE.format(disk=directory / node.name))
        install_gpus(self.gpu_node, *range(4))
        self.gpu_node.check(f"{WITH_LIBRARIES} {join.node}")
        self.login.check(join.node)

    def check(self, command: str, user: str = "root") -> str:
        """Run a shell command that must succeed, and return its output."""
        return self.login.check(command, user)

    def wait_for(self, condition: str, user: str = "root", host: Host | None = None) -> None:
        """Repeat a shell command until it succeeds."""
        try:
            wait_until(lambda: (host or self.login).run(condition, user).exit == 0, TIMEOUT_S)
        except AssertionError as error:
            raise AssertionError(f"{condition}: {(host or self.login).run(condition, user)}") from error

    def status(self) -> dict:
        """Return the output of `flurm cluster status`."""
        return json.loads(self.controllers[0].check("flurm cluster status --json"))
