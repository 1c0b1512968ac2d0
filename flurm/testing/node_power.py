"""Simulated power loss and recovery of a test cluster's nodes. This code runs in the launcher process."""

import contextlib
import signal
import socket
import subprocess
import time
from collections.abc import Callable

from flurm.api import Cluster, Error
from flurm.api.connecting import connected
from flurm.api.errors import translate_errors
from flurm.client.fault_tolerance import stop_waiting
from flurm.client.job_monitor import fetch_all_jobs
from flurm.config import load
from flurm.core.nodes.registration import NOT_RESPONDING
from flurm.node import processes
from flurm.util.threads import background_thread
from protocol.constants import MessageType, NodeState
from protocol.messages import NodeUpdate

RESTORE_TIMEOUT_S, RELEASE_INTERVAL_S = 120.0, 0.2


class NodePower:
    """The operations that fail and restore nodes. They raise Error."""

    def __init__(
        self,
        cluster: Cluster,
        daemons: dict[str, subprocess.Popen[bytes]],
        start_daemon: Callable[[str], subprocess.Popen[bytes]],
    ) -> None:
        """Control the node daemons in `daemons`, whose entries are replaced with the results of `start_daemon`."""
        self._cluster, self._daemons, self._start_daemon = cluster, daemons, start_daemon
        self._config = load(cluster.config)
        self._ports = {node.name: node.port for node in self._config.nodes}
        self._failed: set[str] = set()

    def fail(self, name: str, mark_down: bool) -> None:
        """Kill a node's daemon and job processes, and optionally mark the node DOWN."""
        if not isinstance(name, str) or name not in self._ports:
            raise Error(f"unknown node {name!r}; the test cluster has {', '.join(self._ports)}")
        if (daemon := self._daemons[name]).poll() is not None:
            raise Error(f"node {name} has already failed")
        self._failed.add(name)
        stopped = _stop_process_tree(daemon.pid)
        try:
            if mark_down:
                # With the reason of a heartbeat timeout, the node returns to service when it registers.
                update = NodeUpdate(node_names=name, node_state=int(NodeState.DOWN), reason=NOT_RESPONDING)
                with translate_errors(controller := connected(self._cluster.config)):
                    controller.request(MessageType.REQUEST_UPDATE_NODE, update)
        finally:
            # Children go first, because the kernel sends SIGHUP and SIGCONT to an orphaned, stopped process group.
            processes.signal_all(reversed(stopped), signal.SIGKILL)
            daemon.wait()
            background_thread("lets the jobs of a failed node run again", lambda: self._release_jobs(name)).start()

    def _release_jobs(self, name: str) -> None:
        """While a node is failed, tell the controller what it cannot know: that the runs on it are gone."""
        while name in self._failed:
            with contextlib.suppress(Error), translate_errors(controller := connected(self._cluster.config)):
                stop_waiting(fetch_all_jobs(controller), controller)
            time.sleep(RELEASE_INTERVAL_S)

    def restore(self, name: str) -> None:
        """Start the daemon of a failed node and wait until the node is back."""
        if not isinstance(name, str) or name not in self._failed:
            raise Error(f"node {name!r} has not failed")
        self._failed.remove(name)
        daemon = self._daemons[name] = self._start_daemon(name)
        deadline_s = time.monotonic() + RESTORE_TIMEOUT_S
        while not self._is_back(name):
            if daemon.poll() is not None or time.monotonic() > deadline_s:
                raise Error(f"node {name} did not return to service; see {name}.log beside {self._cluster.config}")
            time.sleep(0.05)

    def restore_all(self) -> None:
        """Restore every failed node."""
        for name in sorted(self._failed):
            self.restore(name)

    def _is_back(self, name: str) -> bool:
        """Return whether the node's daemon listens, and the node is not waiting to return to service."""
        with contextlib.suppress(OSError, Error), socket.create_connection(("127.0.0.1", self._ports[name]), 5):
            is_down = any(node.name == name and node.reason == NOT_RESPONDING for node in self._cluster.nodes())
            return not (is_down and self._config.return_to_service)
        return False


def _stop_process_tree(root: int) -> list[int]:
    """Stop a process and its descendants, so that none sees another die. Return them, parents first."""
    stopped: list[int] = []
    found = [root]
    while found:
        processes.signal_all(found, signal.SIGSTOP)
        stopped += found
        found = [pid for pid in processes.descendants(root) if pid not in stopped]
    return stopped
