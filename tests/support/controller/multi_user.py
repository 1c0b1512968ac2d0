"""A running controller with clients of several users."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flurm.app.application import Application
from flurm.core import versions
from protocol.auth import MungeKey, Signer
from protocol.versions import Version
from tests.support.faults.daemons import RpcClient
from tests.support.rest.server import RestServer
from tests.support.waiting import wait_until

KEY = b"a key shared by several test users" * 2
ALICE, BOB = 5001, 5002


@contextlib.contextmanager
def shared_controller(directory: Path, extra_config: str = "", **settings: Any) -> Iterator[Application]:
    """Run a controller whose nodes never answer, with the newest machine version active."""
    key = directory / "munge.key"
    key.write_bytes(KEY)
    key.chmod(0o600)
    with RestServer.running(directory, extra_config, munge_key=key, **settings) as served:
        wait_until(
            lambda: served.application.system.env.published.cluster.machine_version == versions.supported_range()[1]
        )
        yield served.application


def client_of(application: Application, uid: int, version: int = Version.V24_11) -> RpcClient:
    """Return a client that signs as a user and never retries."""
    return RpcClient(application.listener.address, Signer(MungeKey(KEY), uid, uid), version)


def submit(application: Application, uid: int, script: str = "true", **fields: Any) -> int:
    """Submit a job as a user and return its id."""
    return client_of(application, uid).submit(script, user_id=uid, group_id=uid, **fields)
