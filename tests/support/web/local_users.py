"""Helpers that run `flurm` and open sockets as other users of this host. They need root."""

import contextlib
import http.client
import os
import pwd
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flurm.config import load
from tests.support.controller.in_process import write_config
from tests.support.web.harness import WebClient

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to act as several users")
TIMEOUT_S = 120


def uid(user: str) -> int:
    return pwd.getpwnam(user).pw_uid


class UserCluster:
    """A one-node cluster whose directory belongs to `owner`."""

    def __init__(self, directory: Path, owner: str, **settings: Any) -> None:
        directory.chmod(0o755)
        os.chown(directory, uid(owner), -1)
        self.directory, self.owner = directory, owner
        self.path = write_config(directory, **{"embedded_node": True, **settings})
        self.config = load(self.path)

    def run(self, user: str, *args: object, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a `flurm` command as a user."""
        environment = {"PATH": os.defpath, "HOME": "/nonexistent", "FLURM_CONF": str(self.path), **variables}
        return subprocess.run(
            [Path(sys.executable).with_name("flurm"), *map(str, args)], env=environment, cwd=self.directory,
            user=user, group=pwd.getpwnam(user).pw_gid, extra_groups=[], umask=0o022, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip

    def output(self, user: str, *args: object, **variables: str) -> str:
        """Return the output of a command that must succeed."""
        result = self.run(user, *args, **variables)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    def token(self, user: str) -> str:
        return self.output(self.owner, "scontrol", "token", f"username={user}").removeprefix("SLURM_JWT=")


@contextlib.contextmanager
def cluster_started_by(owner: str, **settings: Any) -> Iterator[UserCluster]:
    """Start a one-node cluster as `owner` in a temporary directory and yield it."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = UserCluster(Path(directory), owner, **settings)
        cluster.output(owner, "start")
        try:
            yield cluster
        finally:
            cluster.run(owner, "stop")


def socket_of(user: str, family: int = socket.AF_INET) -> socket.socket:
    """Return a TCP socket that the kernel attributes to a user."""
    sock = socket.socket(family)
    os.fchown(sock.fileno(), uid(user), -1)
    return sock


def listener_of(user: str, host: str, port: int = 0) -> socket.socket:
    """Return a listening TCP socket that the kernel attributes to a user."""
    sock = socket_of(user, socket.AF_INET6 if ":" in host else socket.AF_INET)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((host, port))
    sock.listen()
    return sock


class LocalBrowser(WebClient):
    """A browser that runs on this host as a user."""

    def __init__(self, user: str, port: int, token: str | None = None) -> None:
        self.user = user
        super().__init__(port, token)

    def connect(self) -> http.client.HTTPConnection:
        connection = super().connect()
        connection.sock = socket_of(self.user)
        connection.sock.settimeout(TIMEOUT_S)
        connection.sock.connect((self.host, self.port))
        return connection
