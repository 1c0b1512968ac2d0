"""The client of a test cluster, which can also fail and restore the cluster's nodes."""

import json
import subprocess
import threading
from pathlib import Path

from flurm.api import Cluster, Error


class LauncherClient:
    """The pipes to the process that runs a test cluster's daemons (`flurm.testing.launcher`)."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        """Use the standard input and output of a launcher whose cluster has started."""
        self._process, self._lock, self._request_id = process, threading.Lock(), 0

    def call(self, method: str, *args: object) -> None:
        """Call a method of the launcher's `NodePower` and wait for it to finish. Raises Error."""
        assert self._process.stdin is not None and self._process.stdout is not None
        with self._lock:
            self._request_id += 1
            self._process.stdin.write(json.dumps([self._request_id, method, args]).encode() + b"\n")
            for request_id, error in map(json.loads, self._process.stdout):
                if request_id == self._request_id:  # An interrupted call leaves its reply unread.
                    if error:
                        raise Error(error)
                    return
        raise Error("the test cluster's launcher process exited")


LAUNCHERS: dict[Path | None, LauncherClient] = {}
"""The launchers of this process's running test clusters, by the path of their flurm.toml."""


class TemporaryCluster(Cluster):
    """A `flurm.Cluster` for a test cluster, with methods that fail and restore its nodes.

    Example:
        with flurm.testing.cluster(nodes=2) as cluster:
            job = cluster.submit("python train.py", retries=1)
            next(job.follow())
            cluster.fail_node("n1")
            assert job.wait() == 0
    """

    def fail_node(self, name: str, *, mark_down: bool = True) -> None:
        """Simulate a power loss: kill a node's daemon and all of its job processes without warning.

        Args:
            name: The node's name, such as `"n1"`.
            mark_down: Mark the node DOWN at once, so that the test need not wait for the heartbeat timeout. With
                `False`, the controller has to detect the failure itself.

        Raises:
            Error: The node is unknown or has already failed.
        """
        self._launcher().call("fail", name, mark_down)

    def restore_node(self, name: str) -> None:
        """Start a failed node again and wait until it is back in service.

        Args:
            name: The node's name, such as `"n1"`.

        Raises:
            Error: The node has not failed, or did not return.
        """
        self._launcher().call("restore", name)

    def _launcher(self) -> LauncherClient:
        if (launcher := LAUNCHERS.get(self.config)) is None:
            raise Error("the test cluster has stopped, or was started by another process")
        return launcher
