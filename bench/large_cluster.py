"""A 1,000-node cluster for measuring job start latency, optionally with unreachable nodes.

One node runs jobs, and the others only answer RPCs (see `bench.fleet`). Unreachable nodes have addresses behind a
device that drops every packet, so a connection to them is neither accepted nor refused.
"""

import shlex
import subprocess
import time
from pathlib import Path

from bench.checkout import THIS_CHECKOUT, Checkout
from bench.clusters import STARTUP_TIMEOUT_S, FlurmCluster
from bench.load import BenchError
from tests.support.slurm.sandbox import MUNGE_KEY

NODES = 1000
PORT = 17002
_EXTRA_SETTINGS = "embedded_node = true\nheartbeat_interval = 10000\n"
"""Heartbeats are more frequent than usual, so that they occur during a measurement."""
_NODES_TOML = """
[[flurm.nodes]]
name = "ctl"
cpus = 2

[[flurm.nodes]]
name = "f[1-{there}]"
address = "127.1.[1-{rows}].[1-250]"
port = {port}

[[flurm.partitions]]
name = "debug"
nodes = "ctl"
default = true

[[flurm.partitions]]
name = "others"
nodes = "ALL"
"""
_UNREACHABLE_NODES_TOML = """
[[flurm.nodes]]
name = "g[1-{gone}]"
address = "10.88.[1-{rows}].[1-250]"
port = {port}
"""
_BLACKHOLE_COMMAND = "ip link add void type dummy && ip address add 10.88.0.1/16 dev void && ip link set void up"


class LargeCluster(FlurmCluster):
    """A FLURM cluster with one real node and `nodes` fake ones, of which `unreachable` do not respond."""

    def __init__(
        self,
        directory: Path,
        load_program: Path,
        unreachable: int = 0,
        nodes: int = NODES,
        checkout: Checkout = THIS_CHECKOUT,
    ) -> None:
        """Start a FLURM cluster with one real node and `nodes` fake ones, and wait until they register.

        Packets to `unreachable` of the fake nodes are dropped. `load_program` is the compiled load generator.
        """
        self.name = f"flurm, {unreachable} of {nodes} nodes unreachable"
        self._reachable, self._unreachable = nodes - unreachable, unreachable
        super().__init__(directory, load_program, checkout)

    def render_config(self) -> str:
        """Return the contents of flurm.toml, including the fake nodes."""
        base = super().render_config().replace("[flurm.slurmd]", f"{_EXTRA_SETTINGS}\n[flurm.slurmd]")
        nodes = _NODES_TOML.format(there=self._reachable, rows=self._reachable // 250, port=PORT)
        return (
            base
            + nodes
            + (
                _UNREACHABLE_NODES_TOML.format(gone=self._unreachable, rows=self._unreachable // 250, port=PORT)
                if self._unreachable
                else ""
            )
        )

    def start(self) -> subprocess.Popen[bytes]:
        """Create a network device that drops packets to the unreachable nodes; start the controller.

        The fake nodes start later.
        """
        self.run(_BLACKHOLE_COMMAND)
        return super().start()

    def _wait_until_ready(self) -> None:
        """Wait for the real node, then start the fake nodes and wait until they have registered."""
        super()._wait_until_ready()
        names = f"f[1-{self._reachable}]" + (f",g[1-{self._unreachable}]" if self._unreachable else "")
        log = f"{self.directory}/fleet.out.log"
        self.sandbox.spawn([*THIS_CHECKOUT.python_argv, "-m", "bench.fleet", MUNGE_KEY, str(PORT), names], log)
        deadline = time.monotonic() + STARTUP_TIMEOUT_S
        while "registered" not in self.run(f"cat {shlex.quote(log)}").stdout:
            if time.monotonic() > deadline:
                raise BenchError(f"{self.name} did not become ready\n{self.log_tail()}")
            time.sleep(0.1)
