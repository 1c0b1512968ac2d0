"""Helpers that run a controller in the test process, with its own directory and free loopback ports."""

import contextlib
import os
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flurm.app.application import Application
from flurm.config import load
from protocol.auth import Signer
from protocol.versions import Version
from tests.support.faults.daemons import RpcClient
from tests.support.ports import free_ports


def write_config(directory: Path, **settings: Any) -> Path:
    """Write a flurm.toml for a single-host cluster and return its path. `settings` are keys of [flurm]."""
    slurmctld, slurmd, http, raft = free_ports(4)
    values = {
        "cluster_name": "test",
        "slurmctld_host": "127.0.0.1",
        "slurmctld_port": slurmctld,
        "slurmd_port": slurmd,
        "http_port": http,
        "raft_port": raft,
        "state_dir": str(directory / "state"),
        "log_dir": str(directory / "log"),
        "spool_dir": str(directory / "spool"),
        "embedded_node": False,
        **({"owner_only": False} if os.geteuid() else {}),  # Tests sign requests as several users.
        **settings,
    }
    lines = [f"{name} = {_format_toml(value)}" for name, value in values.items()]
    path = directory / "flurm.toml"
    path.write_text("[flurm]\n" + "\n".join(lines) + "\n")
    return path


def _format_toml(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return f"[{', '.join(map(_format_toml, value))}]"
    return str(value) if isinstance(value, int) else f'"{value}"'


@contextlib.contextmanager
def running_controller(directory: Path, **settings: Any) -> Iterator[Application]:
    """Start a controller in this process, yield it, and stop it on exit."""
    path = write_config(directory, **settings)
    application = Application(load(path), path)
    application.start()
    try:
        yield application
    finally:
        application.stop()


def is_connection_refused(address: tuple[str, int]) -> bool:
    """Return whether connecting is refused. A reset from a port that is still closing does not count."""
    try:
        socket.create_connection(address, timeout=5).close()
    except (ConnectionRefusedError, ConnectionResetError) as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def http_get(application: Application, path: str) -> tuple[int, str]:
    url = f"http://127.0.0.1:{application.config.http_port}{path}"
    try:
        with urllib.request.urlopen(url, timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def client_of(application: Application) -> RpcClient:
    signer = Signer(application.system.env.authority.signer.key, os.getuid(), os.getgid())
    return RpcClient(("127.0.0.1", application.config.slurmctld_port), signer, Version.V24_11)
