"""A lab as `flurm init` and `flurm join` set it up: default settings, three users and eight simulated GPUs.

with GpuLab.create() as lab:
    job_id = lab.submit("alice", "--gpus 2 sleep 999")
    lab.wait_for_jobs("-j " + job_id, ["RUNNING"])
"""

import contextlib
from collections.abc import Iterator

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.network import HOST_USERS, TIMEOUT_S, Host, Network
from tests.support.resources.mock_nvidia import MockNvidia
from tests.support.waiting import wait_until

USERS = ("alice", "bob", "carol")
NODES = ("gpu1", "gpu2")
GPUS_PER_NODE, CPUS_PER_NODE, MEMORY_PER_NODE_MIB = 4, 16, 16_000
_ADD_CAROL = f"""
sed -i '/^carol:/d; /^[^:]*:[^:]*:{HOST_USERS["carol"]}:/d' /etc/passwd /etc/group
echo carol:x:{HOST_USERS["carol"]}:{HOST_USERS["carol"]}::/mnt/carol:/bin/sh >> /etc/passwd
echo carol:x:{HOST_USERS["carol"]}: >> /etc/group
install -d -o carol -g carol /mnt/carol
"""


class GpuLab:
    """The controller `ctl1`, and the nodes `gpu1` and `gpu2` with four GPUs each. Slurm is not installed."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.controller = self._add_host("ctl1")
        self._join = self.controller.init()
        self.nodes: dict[str, Host] = {}
        self.nvidia: dict[str, MockNvidia] = {}
        """The simulated driver of each node."""
        for name in NODES:
            self._add_node(name)

    @classmethod
    @contextlib.contextmanager
    def create(cls) -> Iterator[GpuLab]:
        """Yield a new lab on a network of its own."""
        with Network(has_slurm=False) as network:
            yield cls(network)

    def _add_host(self, name: str) -> Host:
        host = self._network.add(name)
        host.check(_ADD_CAROL)
        return host

    def _add_node(self, name: str) -> None:
        node = self.nodes[name] = self._add_host(name)
        self.nvidia[name] = install_gpus(node, *range(GPUS_PER_NODE))
        hardware = f"cpus = {CPUS_PER_NODE}\nmemory = {MEMORY_PER_NODE_MIB}"
        node.check(f"mkdir -p /etc/flurm; echo '[flurm.slurmd]\n{hardware}' > /etc/flurm/flurm.toml")
        node.check(f"{WITH_LIBRARIES} {self._join.node}")

    def add_controller(self, name: str) -> Host:
        """Join another controller."""
        host = self._add_host(name)
        host.check(self._join.controller)
        return host

    def check(self, command: str, user: str = "root") -> str:
        """Run a shell command that must succeed on a node, which outlives any controller, and return its output."""
        return self.nodes[NODES[0]].check(command, user)

    def submit(self, user: str, arguments: str) -> str:
        """Run `flurm submit` and return the job ID."""
        return self.check(f"flurm submit --parsable {arguments}", user).strip()

    def jobs(self, selection: str = "", field: str = "%T") -> list[str]:
        """Return one field of the unfinished jobs and array tasks that squeue's options select, sorted."""
        return sorted(self.check(f"flurm squeue -hr {selection} -o '{field}'").splitlines())

    def wait_for_jobs(self, selection: str, expected: list[str], field: str = "%T") -> None:
        """Wait until `jobs` returns these values in any order."""
        try:
            wait_until(lambda: self.jobs(selection, field) == sorted(expected), TIMEOUT_S / 2)
        except AssertionError as error:
            queue = "\n".join(self.jobs(field="%i %u %q %T %r %Q"))
            raise AssertionError(f"expected {expected} for {selection!r}, but the queue is:\n{queue}") from error

    def cancel_all_jobs(self) -> None:
        """Empty the queue."""
        self.check("flurm scancel --partition debug")
        self.wait_for_jobs("", [])
