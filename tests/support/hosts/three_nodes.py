"""A lab with default settings and three nodes that can lose power. Its hosts share no files."""

from pathlib import Path

from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.waiting import wait_until

SPOOL = "/var/spool/flurm/slurmd"
STORE = f"{SPOOL}/copies"


class ThreeNodes(SeparateHomes):
    """The controller `ctl1`, and `node1` to `node3`. The copies of a node's jobs go to the next one that is up."""

    def __init__(self, network: Network, disk: Path | None = None) -> None:
        super().__init__(network, controllers=1, disk=disk)
        self.nodes.append(self.add_host("node3"))
        self.nodes[-1].check(self.join.node)
        self.controller, self._off = self.controllers[0], list[Host]()

    def node(self, name: str) -> Host:
        return next(node for node in self.nodes if node.name == name)

    def project(self, name: str) -> Project:
        """Return a new directory of alice's on the controller, where no job runs."""
        return Project(self.controller, name)

    def power_off(self, name: str) -> None:
        self._off.append(self.node(name))
        self._off[-1].power_off()

    def power_on(self, *, empties_disks: bool = False, before_start: str = "") -> None:
        """Boot the nodes that are off, by choice without their users' files, and wait until all are in service."""
        while self._off:
            (node := self._off.pop()).boot()
            self.mount_disks(node)
            if empties_disks:
                node.check(f"rm -rf {SPOOL}/* /mnt/*/flurm-jobs")
            node.check(f"{before_start}\nflurmd")
        self.wait_for_nodes(3, "idle,mixed,allocated")

    def wait_for_nodes(self, count: int, states: str) -> None:
        """Wait until so many nodes respond and are in these states."""
        listing = f"flurm sinfo --noheader --Node --responding --states {states} --format %T"
        wait_until(
            lambda: len([state for state in self.controller.check(listing).split() if state.isalpha()]) == count,
            TIMEOUT_S,
        )

    def wait_for(self, command: str, text: str) -> str:
        """Repeat one of alice's commands until its output or error output contains a text."""
        return self.wait_for_output(self.controller, f"{command} 2>&1", text)
