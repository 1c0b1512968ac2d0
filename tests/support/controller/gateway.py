"""A controller in the test process that is set up as by `flurm init`, so that its gateway serves HTTPS."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flurm.app.application import Application
from flurm.app.managed_host import seed_cluster
from flurm.cli.hosts import files, keys
from flurm.config import load
from flurm.config.munge_key import create_key
from flurm.net.gateway_client import GatewayClient, cluster_gateway
from protocol.auth import Signer
from tests.support.ports import free_ports


@contextlib.contextmanager
def controller_with_gateway(directory: Path, **settings: Any) -> Iterator[Application]:
    """Start a managed controller on the loopback. `settings` are keys of the cluster configuration."""
    path, key = directory / "flurm.toml", str(directory / "munge.key")
    directories = {f"{name}_dir": str(directory / name) for name in ("state", "log", "spool")}
    current = load(None, overrides=directories | {"controller_name": "c1"})
    create_key(key, "munge_key")
    keys.prepare_certificates(files.tls_directory(current), current, False)
    ports = dict(zip(("slurmctld_port", "raft_port", "gateway_port"), free_ports(3), strict=True))
    host = {"munge_key": key, "slurmctld_host": "127.0.0.1", "embedded_node": False}
    config = seed_cluster(path, current, host, ports | {"http_port": 0, "owner_only": False} | settings)
    application = Application(config, path)
    application.start()
    try:
        assert application.await_service() == ""
        yield application
    finally:
        application.stop()


def signer_of(application: Application, uid: int) -> Signer:
    """Return a signer of the cluster's credentials for any user."""
    return Signer(application.system.env.authority.signer.key, uid, uid)


def gateway_of(application: Application, uid: int) -> GatewayClient:
    """Return the client of a user on a host of the cluster."""
    return cluster_gateway(application.config, signer_of(application, uid))
