"""Three in-process controllers on separate loopback addresses, and clients that submit to them."""

import itertools
import json
import os
import threading
import time
from collections.abc import Iterable
from pathlib import Path

from flurm import tls
from flurm.app.application import Application
from flurm.config import load
from flurm.controller.ha.membership import Membership
from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from tests.support.controller.in_process import free_ports
from tests.support.faults.daemons import RpcClient, RpcRejectedError
from tests.support.identities import SHARED_CLUSTER
from tests.support.waiting import wait_until

NAMES = ("c1", "c2", "c3")
KEY = b"three controllers share this key" * 2


class ThreeControllers:
    """An in-process cluster of three controllers, as a context manager. `settings` are keys of [flurm]."""

    def __init__(self, directory: Path, **settings: object) -> None:
        self.hosts = {name: f"127.0.0.{number}" for number, name in enumerate(NAMES, start=1)}
        self.port, self.raft_port, self.http_port = free_ports(3)
        self.directory, self.settings = directory, settings
        tls.write_bundle(
            directory / "ca",
            tls.CertificateBundle.for_authority(tls.new_authority("three", now_s=time.time(), days=10)),
        )
        key = directory / "munge.key"
        key.write_bytes(KEY)
        key.chmod(0o600)
        self.controllers: dict[str, Application] = {}
        for name in NAMES:
            path = self.prepare(name, NAMES)
            self.controllers[name] = Application(load(path), path)

    def prepare(self, name: str, members: Iterable[str], **settings: object) -> Path:
        """Write a controller's certificate and a flurm.toml that lists `members`, and return the latter's path."""
        authority = tls.read_authority(self.directory / "ca")
        issued = tls.issue(authority, name, now_s=time.time(), days=9)
        tls.write_bundle(
            self.directory / name / "state" / "tls", tls.CertificateBundle.for_controller(authority, issued)
        )
        options = {
            "cluster_name": "three",
            "controller_name": name,
            "slurmctld_host": self.hosts[name],
            "slurmctld_port": self.port,
            "raft_port": self.raft_port,
            "http_host": self.hosts[name],
            "http_port": self.http_port,
            "munge_key": str(self.directory / "munge.key"),
            "state_dir": str(self.directory / name / "state"),
            "log_dir": str(self.directory / name / "log"),
            "spool_dir": str(self.directory / name / "spool"),
            "embedded_node": False,
            **SHARED_CLUSTER,
            **self.settings,
            **settings,
        }
        path = self.directory / name / "flurm.toml"
        lines = [f"{key} = {json.dumps(value)}" for key, value in options.items()]
        entries = ", ".join(f'{{ name = "{member}", host = "{self.hosts[member]}" }}' for member in members)
        path.write_text("\n".join(["[flurm]", *lines, f"controllers = [{entries}]\n"]))
        return path

    def make_new_member(self, name: str, host: str, members: Iterable[str] = NAMES) -> Application:
        """Create, without starting it, a controller that waits to be added to the cluster.

        Its flurm.toml lists itself and `members`.
        """
        self.hosts[name] = host
        path = self.prepare(name, (*members, name), raft_bootstrap=False)
        self.controllers[name] = Application(load(path), path)
        return self.controllers[name]

    def __enter__(self) -> ThreeControllers:
        """Start all controllers concurrently and make c1 the leader."""
        try:
            threads = [threading.Thread(target=controller.start) for controller in self.controllers.values()]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join(30)
            wait_until(lambda: self.term("c1") >= 0 and self.is_fully_connected())
            Membership(self.controllers["c1"].system).take_over()
            wait_until(lambda: {self.leader(name) for name in NAMES} == {"c1"})
            wait_until(
                lambda: all(
                    controller.system.env.published.cluster.partitions for controller in self.controllers.values()
                )
            )
            wait_until(lambda: all(controller.listener.is_open for controller in self.controllers.values()))
            wait_until(self._is_bootstrapped)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        threads = [threading.Thread(target=controller.stop) for controller in self.controllers.values()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(30)

    def _is_bootstrapped(self) -> bool:
        statuses = [Membership(member.system).status() for member in self.controllers.values()]
        return all(member.has_stored_members and member.commit_index == member.last_index for member in statuses)

    def restart(self, name: str) -> None:
        """Stop a controller gracefully, start it again and wait until it has caught up."""
        self.controllers[name].request_stop("restart")
        assert self.controllers[name].wait() == "restart"
        self.controllers[name].stop()
        self.start_again(name)
        wait_until(lambda: self.is_fully_connected() and self.leader(name))
        applied = self.applied_index(self.leader(name))
        wait_until(lambda: self.applied_index(name) >= applied)

    def start_again(self, name: str) -> None:
        """Start a stopped controller on its existing state."""
        path = self.controllers[name].config_path
        self.controllers[name] = Application(load(path), path)
        self.controllers[name].start()

    def raft_address(self, name: str) -> str:
        """Return the host:port on which a controller listens for its peers."""
        return f"{self.hosts[name]}:{self.raft_port}"

    def applied_index(self, name: str) -> int:
        """Return the index of the last log entry that a controller has applied."""
        return self.controllers[name].system.env.published.cluster_index

    def is_fully_connected(self) -> bool:
        """Return whether every controller is connected to every other."""
        peers = [controller.peering.peers.status() for controller in self.controllers.values()]
        return all(len(links) == 2 and all(lane.connected for peer in links.values() for lane in peer.lanes.values())
                   for links in peers)  # fmt: skip

    def leader(self, name: str) -> str | None:
        """Return the leader as seen by the given controller."""
        return self.controllers[name].system.env.published.leader

    def term(self, name: str) -> int:
        """Return a controller's current Raft term."""
        return Membership(self.controllers[name].system).status().term

    def client(self, name: str, timeout_s: float = 20.0) -> RpcClient:
        """Return an RPC client for one controller."""
        return RpcClient((self.hosts[name], self.port), Signer(MungeKey(KEY), os.getuid(), os.getgid()))


class Submitters:
    """Threads that submit held jobs back to back to the first of `names` that accepts the connection."""

    def __init__(self, cluster: ThreeControllers, names: tuple[str, ...], count: int = 4) -> None:
        self._clients = [cluster.client(name) for name in names]
        self.acknowledged: list[tuple[float, int]] = []
        self.failed: list[str] = []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._submit_loop) for _ in range(count)]

    def __enter__(self) -> Submitters:
        for thread in self._threads:
            thread.start()
        wait_until(lambda: len(self.acknowledged) > 20)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(30)

    def _submit_loop(self) -> None:
        while not self._stop.is_set():
            try:
                self.acknowledged.append((time.monotonic(), self._submit_one()))
            except (rpc.UnreachableError, RpcRejectedError) as error:
                self.failed.append(str(error))

    def _submit_one(self) -> int:
        for client in self._clients:
            try:
                return client.submit("true", priority=0)
            except rpc.UnreachableError as error:
                if not isinstance(error.__cause__, ConnectionRefusedError):
                    raise
        raise rpc.UnreachableError("every controller refuses the connection")

    def longest_gap_ms(self) -> float:
        """Return the longest interval between two acknowledgements."""
        timestamps = sorted(timestamp for timestamp, _ in self.acknowledged)
        return 1000 * max(later - earlier for earlier, later in itertools.pairwise(timestamps))
