"""Three controllers in this process, each at its own loopback address, and clients that submit to them all the time."""

from __future__ import annotations

import itertools
import json
import os
import threading
import time
from collections.abc import Iterable
from pathlib import Path

from actors.net.members import Members
from flurm import tls
from flurm.application import Application
from flurm.config import load
from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from tests.application.controllers import free_ports, until
from tests.faults.daemons import Client, Refused

NAMES = ("c1", "c2", "c3")
KEY = b"three controllers share this key" * 2


class Three:
    """The cluster; a context manager. `settings` are keys of [flurm]."""

    def __init__(self, place: Path, **settings: object) -> None:
        self.hosts = {name: f"127.0.0.{number}" for number, name in enumerate(NAMES, start=1)}
        self.port, self.raft_port, self.http_port = free_ports(3)
        self.place, self.settings = place, settings
        tls.write(place / "ca", tls.Bundle.of_authority(tls.new_authority("three", now_s=time.time(), days=10)))
        key = place / "munge.key"
        key.write_bytes(KEY)
        key.chmod(0o600)
        self.controllers: dict[str, Application] = {}
        for name in NAMES:
            path = self.prepare(name, NAMES)
            self.controllers[name] = Application(load(path), path)

    def prepare(self, name: str, known: Iterable[str], **settings: object) -> Path:
        """Give a controller its certificate and its flurm.toml, which names the controllers `known`; its path."""
        authority = tls.read_authority(self.place / "ca")
        issued = tls.issue(authority, name, now_s=time.time(), days=9)
        tls.write(self.place / name / "state" / "tls", tls.Bundle.of_controller(authority, issued))
        keys = {
            "cluster_name": "three",
            "controller_name": name,
            "slurmctld_host": self.hosts[name],
            "slurmctld_port": self.port,
            "raft_port": self.raft_port,
            "http_host": self.hosts[name],
            "http_port": self.http_port,
            "munge_key": str(self.place / "munge.key"),
            "state_dir": str(self.place / name / "state"),
            "log_dir": str(self.place / name / "log"),
            "spool_dir": str(self.place / name / "spool"),
            "embedded_node": False,
            **self.settings,
            **settings,
        }
        path = self.place / name / "flurm.toml"
        lines = [f"{word} = {json.dumps(value)}" for word, value in keys.items()]
        everybody = ", ".join(f'{{ name = "{each}", host = "{self.hosts[each]}" }}' for each in known)
        path.write_text("\n".join(["[flurm]", *lines, f"controllers = [{everybody}]\n"]))
        return path

    def newcomer(self, name: str, host: str, known: Iterable[str] = NAMES) -> Application:
        """A controller that waits to be added, not started yet; its flurm.toml names itself and `known`."""
        self.hosts[name] = host
        path = self.prepare(name, (*known, name), raft_bootstrap=False)
        self.controllers[name] = Application(load(path), path)
        return self.controllers[name]

    def __enter__(self) -> Three:
        """Start all three at once, and have c1 lead."""
        try:
            starting = [threading.Thread(target=each.start) for each in self.controllers.values()]
            for thread in starting:
                thread.start()
            for thread in starting:
                thread.join(30)
            until(lambda: self.term("c1") >= 0 and self.connected())
            Members(self.controllers["c1"].system).take_over()
            until(lambda: {self.leader(name) for name in NAMES} == {"c1"})
            until(lambda: all(each.system.env.published.cluster.partitions for each in self.controllers.values()))
            until(lambda: all(each.listener.is_open for each in self.controllers.values()))
            until(self._is_founded)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        stopping = [threading.Thread(target=each.stop) for each in self.controllers.values()]
        for thread in stopping:
            thread.start()
        for thread in stopping:
            thread.join(30)

    def _is_founded(self) -> bool:
        told = [Members(each.system).status() for each in self.controllers.values()]
        return all(each.has_stored_members and each.commit_index == each.last_index for each in told)

    def restart(self, name: str) -> None:
        """Tell a controller to end, as a signal would, start it again, and wait until it has what the others have."""
        self.controllers[name].request_stop("restart")
        assert self.controllers[name].wait() == "restart"
        self.controllers[name].stop()
        self.start_again(name)
        until(lambda: self.connected() and self.leader(name))
        applied = self.applied(self.leader(name))
        until(lambda: self.applied(name) >= applied)

    def start_again(self, name: str) -> None:
        """Start a controller that has ended, with the state that it has."""
        path = self.controllers[name].config_path
        self.controllers[name] = Application(load(path), path)
        self.controllers[name].start()

    def raft_address(self, name: str) -> str:
        """Where a controller listens for the others."""
        return f"{self.hosts[name]}:{self.raft_port}"

    def applied(self, name: str) -> int:
        """The last entry that a controller has applied."""
        return self.controllers[name].system.env.published.cluster_index

    def connected(self) -> bool:
        """Whether every controller has every other on the wire."""
        peers = [each.peering.peers.status() for each in self.controllers.values()]
        return all(len(found) == 2 and all(lane.connected for peer in found.values() for lane in peer.lanes.values())
                   for found in peers)  # fmt: skip

    def leader(self, name: str) -> str | None:
        """Who leads in the eyes of a controller."""
        return self.controllers[name].system.env.published.leader

    def term(self, name: str) -> int:
        """Its term."""
        return Members(self.controllers[name].system).status().term

    def client(self, name: str, timeout_s: float = 20.0) -> Client:
        """A client that talks to one controller."""
        return Client((self.hosts[name], self.port), Signer(MungeKey(KEY), os.getuid(), os.getgid()))


class Submitters:
    """Threads that submit held jobs one after the other, at the first of `names` that takes the connection."""

    def __init__(self, cluster: Three, names: tuple[str, ...], count: int = 4) -> None:
        self._clients = [cluster.client(name) for name in names]
        self.acknowledged: list[tuple[float, int]] = []
        self.failed: list[str] = []
        self._end = threading.Event()
        self._threads = [threading.Thread(target=self._submit) for _ in range(count)]

    def __enter__(self) -> Submitters:
        for thread in self._threads:
            thread.start()
        until(lambda: len(self.acknowledged) > 20)
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        for thread in self._threads:
            thread.join(30)

    def _submit(self) -> None:
        while not self._end.is_set():
            try:
                self.acknowledged.append((time.monotonic(), self._one()))
            except (rpc.Unreachable, Refused) as error:
                self.failed.append(str(error))

    def _one(self) -> int:
        for client in self._clients:
            try:
                return client.submit("true", priority=0)
            except rpc.Unreachable as error:
                if not isinstance(error.__cause__, ConnectionRefusedError):
                    raise
        raise rpc.Unreachable("every controller refuses the connection")

    def longest_gap_ms(self) -> float:
        """The longest time without an acknowledgement."""
        moments = sorted(moment for moment, _ in self.acknowledged)
        return 1000 * max(later - earlier for earlier, later in itertools.pairwise(moments))
