"""A lab with default settings whose hosts share no file system: three controllers and two nodes."""

from pathlib import Path

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.waiting import wait_until


class SeparateHomes:
    """The controllers `ctl1` to `ctl3` and the nodes `node1` and `node2`, each with its own homes for alice and bob."""

    def __init__(self, network: Network, controllers: int = 3, disk: Path | None = None, gpus: int = 0) -> None:
        """Start the cluster. `disk`, which the network must make visible, holds state and homes instead of memory."""
        self.network, self._disk = network, disk
        self.controllers = [self.add_host("ctl1")]
        self.join = self.controllers[0].init()
        for number in range(2, controllers + 1):
            self.add_controller(f"ctl{number}")
        self.nodes = [self.add_host("node1"), self.add_host("node2")]
        self.nvidia = {node.name: install_gpus(node, *range(gpus)) for node in self.nodes if gpus}
        """The simulated driver of each node with GPUs."""
        for node in self.nodes:
            node.check(f"{WITH_LIBRARIES if gpus else ''} {self.join.node}")

    def add_host(self, name: str) -> Host:
        """Boot a host with empty home directories."""
        self.mount_disks(host := self.network.add(name))
        return host

    def mount_disks(self, host: Host) -> None:
        """Mount the home directories of a host that has booted."""
        base = self._disk / host.name if self._disk else "/var/lib/homes"
        if self._disk:
            host.check(f"mkdir -p {base}/lib; mount --bind {base}/lib /var/lib")
        for user in ("alice", "bob"):
            host.check(f"install -d -o {user} -g {user} {base}/{user}; mount --bind {base}/{user} /mnt/{user}")

    def add_controller(self, name: str) -> Host:
        """Join another controller."""
        self.controllers.append(host := self.add_host(name))
        host.check(self.join.controller)
        return host

    def wait_for_output(self, host: Host, command: str, text: str, user: str = "alice") -> str:
        """Repeat a command until its output contains a text, and return that output."""
        return wait_until(lambda: text in (output := host.run(command, user).stdout) and output, TIMEOUT_S / 2)
