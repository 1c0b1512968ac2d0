"""The first release as it was: its files out of this repository's history, and daemons that run them.

A `Mixed` cluster is a controller and a node daemon, each today's or the first release's, and changed by a restart. The
node is no child of the controller, so that each goes by itself.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.daemons import Daemons, is_running

FIRST = "13b9d49"
SECOND = "95a7e4d2"
TODAY = Path(__file__).parents[2]
PACKAGES = ("flurm", "protocol", "actors", "supervisors")
# Each log event in its current wording, then in that of earlier releases.
REGISTERED = ("registered with the controller", "registered")
REGISTRATION_FAILED = ("node registration failed; will retry", "not registered")
NODE = """\
node_name = "n1"

[[flurm.nodes]]
name = "n1"
address = "127.0.0.1"
port = {port}
cpus = 20
memory = 2000
"""


def unpack(place: Path, commit: str = FIRST) -> Path:
    """Extract a release's packages into `place`. Skips the test where the history does not reach that far."""
    command = ["git", "-C", str(TODAY), "archive", commit, *PACKAGES]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"release {commit} is not in the history here: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "x", "-C", str(place)], input=archive.stdout, check=True)
    return place


def running(code: Path | str) -> tuple[str, ...]:
    """What is put before a command to have it run these packages, whatever is installed."""
    return ("env", "PYTHONSAFEPATH=1", f"PYTHONPATH={code}")


class Mixed(Daemons):
    """A controller and a node daemon, each with code of its own; `with` starts both."""

    def __init__(self, controller: Path, node: Path) -> None:
        super().__init__(wrap=running(controller), embedded_node=False, heartbeat_interval=1000)
        self._node_code = node
        with self.config.open("a") as config:
            config.write(NODE.format(port=self.node_port))

    def __enter__(self) -> Mixed:
        super().__enter__()
        try:
            self.start_node()
            self.await_node()
        except BaseException:
            self.close()
            raise
        return self

    def start_node(self) -> None:
        """Start the node daemon, which leaves for the background."""
        words = [*running(self._node_code), sys.executable, "-m", "flurm.cli.flurmd", "--config", str(self.config)]
        done = subprocess.run([*words, "--bind", "127.0.0.1"], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        pid = self.await_that("there is a node daemon", self.node_pid)
        assert f"PYTHONPATH={self._node_code}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")

    def restart_controller(self, code: Path | None = None) -> None:
        """Kill the controller, start it with this code or as it was, and wait until the node has registered again."""
        missed, registered = self.told(*REGISTRATION_FAILED), self.told(*REGISTERED)
        self.kill_controller()
        self.await_that("the node misses the controller", lambda: self.told(*REGISTRATION_FAILED) > missed)
        if code is not None:
            self.wrap = running(code)
        self.start()
        self.await_that("the node is registered again", lambda: self.told(*REGISTERED) > registered)

    def told(self, *events: str) -> int:
        """How often the node daemon has logged any of these events."""
        log = (self.place / "log" / "flurmd.log").read_text()
        return sum(log.count(f'"event": "{event}"') for event in events)

    def restart_node(self, code: Path) -> None:
        """Stop the node daemon as its service manager does, and start it with this code."""
        pid = self.node_pid()
        assert pid is not None
        os.kill(pid, signal.SIGTERM)
        self.await_that("the node daemon has ended", lambda: not is_running(pid))
        self._node_code = code
        self.start_node()
