"""Managed hosts as real daemons on loopback addresses, each with its own directory."""

import os
import subprocess
import sys
from pathlib import Path

from flurm.app.managed_host import install_host, seed_cluster
from flurm.config import load
from flurm.config.managed.cache import ClusterConfig, read_cache
from flurm.config.munge_key import create_key
from tests.support.ports import free_ports
from tests.support.waiting import wait_until

BIN = Path(sys.executable).parent
TIMEOUT_S = 60


class ManagedHost:
    """The files and the daemon of one host."""

    def __init__(self, root: Path, name: str, role: str) -> None:
        self.directory, self.role = root / name, role
        self.path, self.state_dir = self.directory / "flurm.toml", self.directory / "state"
        self.keys = {"host_role": role, "state_dir": str(self.state_dir), "munge_key": str(root / "munge.key")}
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def cache(self) -> ClusterConfig:
        return read_cache(self.state_dir)

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text()

    def start(self) -> None:
        is_controller = self.role == "controller"
        argv = [BIN / "flurm", "foreground"] if is_controller else [BIN / "flurmd", "-D", "--bind", "127.0.0.1"]
        with (self.directory / "log").open("w") as log:
            process = self.process = subprocess.Popen([*argv, "--config", self.path], stdout=log, stderr=log)
        ready = "\nFLURM " if is_controller else "daemon ready"
        wait_until(lambda: ready in self.log or process.poll() is not None, TIMEOUT_S)
        assert process.poll() is None, self.log

    def stop(self) -> None:
        if self.process is not None:
            self.process.terminate()
            self.process.wait(TIMEOUT_S)

    def run(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"FLURM_CONF": str(self.path), "TMPDIR": str(self.directory)} | variables
        return subprocess.run(
            [BIN / "flurm", *arguments], env=environment, cwd=self.directory, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip

    def check(self, *arguments: str, **variables: str) -> str:
        result = self.run(*arguments, **variables)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


class ManagedCluster:
    """A context manager for a cluster whose first controller, c1, is set up but not started."""

    def __init__(self, root: Path) -> None:
        self.root, self.first = root, ManagedHost(root, "c1", "controller")
        self.hosts = [self.first]
        self.port, self.raft_port = free_ports(2)
        create_key(str(root / "munge.key"), "munge_key")
        seed_cluster(
            self.first.path,
            load(None, overrides={"state_dir": str(self.first.state_dir)}),
            self.first.keys | {"controller_name": "c1", "slurmctld_host": "127.0.0.1", "embedded_node": False},
            {"slurmctld_port": self.port, "raft_port": self.raft_port, "http_port": 0},
        )

    def __enter__(self) -> ManagedCluster:
        return self

    def __exit__(self, *_: object) -> None:
        for host in reversed(self.hosts):
            if host.process is not None:
                host.stop()
                print(host.directory.name, host.log[-3000:])

    def add(self, name: str, role: str, **keys: object) -> ManagedHost:
        """Install a host from the running first controller's configuration, without starting it."""
        wait_until(lambda: self.first.cache.revision, TIMEOUT_S)
        self.hosts.append(host := ManagedHost(self.root, name, role))
        slurmd = {"node_name": name, "slurmd_port": free_ports(1)[0]}
        install_host(host.path, host.keys | {"slurmd": slurmd} | keys, self.first.cache)
        return host
