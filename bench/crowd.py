"""What a job's start costs among 1,000 nodes: all of which answer, or half of which cannot be reached.

One node runs jobs, the others answer and no more (`bench.fleet`). Those that cannot be reached have addresses behind a
device that loses every packet: a connection to them is neither taken nor refused.
"""

from __future__ import annotations

import shlex
import subprocess
import time
from pathlib import Path

from bench.checkout import HERE, Checkout
from bench.load import BenchError
from bench.sides import UP_TIMEOUT_S, Flurm
from tests.slurm.sandbox import MUNGE_KEY

NODES = 1000
PORT = 17002
_MORE = "embedded_node = true\nheartbeat_interval = 10000\n"
"""Nodes are asked how they are more often than usual, so that this goes on during a measurement."""
_NODES = """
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
_GONE = """
[[flurm.nodes]]
name = "g[1-{gone}]"
address = "10.88.[1-{rows}].[1-250]"
port = {port}
"""
_VOID = "ip link add void type dummy && ip address add 10.88.0.1/16 dev void && ip link set void up"


class Crowd(Flurm):
    """A cluster of so many nodes beside its own, `gone` of which cannot be reached; a context manager."""

    def __init__(self, directory: Path, load: Path, gone: int = 0, nodes: int = NODES, code: Checkout = HERE) -> None:
        self.name = f"flurm, {gone} of {nodes} nodes unreachable"
        self._there, self._gone = nodes - gone, gone
        super().__init__(directory, load, code)

    def toml(self) -> str:
        """Also with the other nodes."""
        own = super().toml().replace("[flurm.slurmd]", f"{_MORE}\n[flurm.slurmd]")
        there = _NODES.format(there=self._there, rows=self._there // 250, port=PORT)
        return own + there + (_GONE.format(gone=self._gone, rows=self._gone // 250, port=PORT) if self._gone else "")

    def start(self) -> subprocess.Popen[bytes]:
        """The others begin once the controller is there."""
        self.run(_VOID)
        return super().start()

    def _await_idle(self) -> None:
        super()._await_idle()
        names = f"f[1-{self._there}]" + (f",g[1-{self._gone}]" if self._gone else "")
        log = f"{self.directory}/fleet.out.log"
        self.sandbox.spawn([*HERE.python, "-m", "bench.fleet", MUNGE_KEY, str(PORT), names], log)
        give_up = time.monotonic() + UP_TIMEOUT_S
        while "registered" not in self.run(f"cat {shlex.quote(log)}").stdout:
            if time.monotonic() > give_up:
                raise BenchError(f"{self.name} did not become ready\n{self.log_tail()}")
            time.sleep(0.1)
