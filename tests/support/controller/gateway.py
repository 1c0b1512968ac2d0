"""A controller in the test process that is set up as by `flurm init`, so that its gateway serves HTTPS."""

import contextlib
import pwd
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from actors.gateway import keeper
from flurm.app.application import Application
from flurm.app.managed_host import seed_cluster
from flurm.cli.cluster.hosts import files, keys
from flurm.client.connection import ControllerClient
from flurm.client.remote import codes, log_in
from flurm.client.remote.store import StoredLogin
from flurm.config import load
from flurm.config.munge_key import create_key
from flurm.net.gateway_client import GatewayClient, cluster_gateway
from flurm.slurm import name_service
from protocol.auth import Signer
from tests.support.ports import free_ports
from tests.support.waiting import wait_until


@contextlib.contextmanager
def controller_with_gateway(directory: Path, *, has_node: bool = False, **settings: Any) -> Iterator[Application]:
    """Start a managed controller on the loopback. `settings` are keys of the cluster configuration."""
    path, key = directory / "flurm.toml", str(directory / "munge.key")
    directories = {f"{name}_dir": str(directory / name) for name in ("state", "log", "spool")}
    node = {"slurmd_port": free_ports(1)[0]} if has_node else {}
    current = load(None, overrides=directories | node | {"controller_name": "c1"})
    create_key(key, "munge_key")
    keys.prepare_certificates(files.tls_directory(current), current, False)
    ports = dict(zip(("slurmctld_port", "raft_port", "gateway_port"), free_ports(3), strict=True))
    host = {"munge_key": key, "slurmctld_host": "127.0.0.1", "embedded_node": has_node}
    config = seed_cluster(path, current, host, ports | node | {"http_port": 0, "owner_only": False} | settings)
    application = Application(config, path)
    application.start()
    try:
        assert application.await_service() == ""
        yield application
    finally:
        application.stop()


@contextlib.contextmanager
def diverged(application: Application) -> Iterator[None]:
    """Mark the controller's state as diverged during the block. It accepts clients again when the block ends."""
    env = application.system.env
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(env.published), "is_diverged", True)
        yield
        wait_until(lambda: not env.listener.is_open)  # Otherwise it could close later, during another test.
    wait_until(lambda: env.listener.is_open)


def signer_of(application: Application, uid: int) -> Signer:
    """Return a signer of the cluster's credentials for any user."""
    return Signer(application.system.env.authority.signer.key, uid, uid)


def gateway_of(application: Application, uid: int) -> GatewayClient:
    """Return the client of a user on a host of the cluster."""
    return cluster_gateway(application.config, signer_of(application, uid))


USERS = {"alice": 41001, "bob": 41002}


@contextlib.contextmanager
def controller_with_remote_access(directory: Path, **settings: Any) -> Iterator[Application]:
    """Start a controller that knows USERS and accepts personal credentials. Logins are stored below `directory`."""
    entries = [pwd.struct_passwd((name, "x", uid, uid, "", f"/home/{name}", "/bin/sh")) for name, uid in USERS.items()]
    known = {key: entry for entry in entries for key in (entry.pw_name, entry.pw_uid)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(directory / "config"))
        patch.setattr(keeper, "wildcard_address", lambda config: "127.0.0.1")
        for name in ("_passwd_by_name", "_passwd_by_uid"):
            real = getattr(name_service, name)
            patch.setattr(name_service, name, lambda key, real=real: known.get(key) or real(key))
        with controller_with_gateway(directory, remote_access=True, **settings) as application:
            yield application


def client_on_host(application: Application, uid: int) -> ControllerClient:
    """Return the controller client of a user on a host of the cluster."""
    config = application.config
    return ControllerClient([("127.0.0.1", config.slurmctld_port)], signer_of(application, uid), config=config)


def url_of(application: Application) -> str:
    return f"https://127.0.0.1:{application.config.gateway_port}"


def issue_code(application: Application, user: str) -> str:
    """Return a code that a user has issued on a host of the cluster."""
    authority = Path(application.config.raft_ca).read_text()
    return codes.issue_code(client_on_host(application, USERS[user]).request, authority)


def log_in_as(application: Application, user: str) -> StoredLogin:
    """Return a new login of a user."""
    return log_in.redeem(log_in.contact_gateway(url_of(application)), issue_code(application, user), None)
