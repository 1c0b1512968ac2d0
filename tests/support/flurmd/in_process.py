"""A flurmd that runs in the test process, so that tests can reach its actors."""

import time

from flurm.app.flurmd import NodeDaemon
from flurm.config import load
from flurm.net import rpc
from protocol.constants import MessageType
from tests.support.flurmd.cluster import FlurmdCluster
from tests.support.flurmd.fake_controller import TIMEOUT_S


class InProcessCluster(FlurmdCluster):
    """A cluster whose flurmd runs inside the test process instead of as a subprocess."""

    def create_daemon(self):
        overrides = {
            "munge_key": str(self.key),
            "slurmd.node_name": "n1",
            "slurmd.slurmd_port": self.port,
            "slurmd.spool_dir": str(self.directory / "spool"),
            "slurmd.controllers": [f"{host}:{port}" for host, port in self.controllers],
        }
        self.daemon = NodeDaemon(lambda: load(self.config, overrides=overrides), bind="127.0.0.1")
        return self.daemon

    def start(self, *extra_args):
        self.create_daemon().start()

    def ping(self):
        """Ping the daemon until it responds, and return the response body."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            try:
                return rpc.call(
                    self.node.address, MessageType.REQUEST_PING, None, version=0x2A00, signer=self.signer, timeout_s=1
                ).body
            except rpc.UnreachableError:
                assert time.monotonic() < deadline_s

    def stop(self, signum=0):
        self.daemon.stop()
        return 0

    def close(self):
        self.process = self
        super().close()

    def poll(self):
        """Return None, like `Popen.poll` for a running process, so that `close` starts no new daemon."""
        return
